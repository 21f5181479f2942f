//! Samples of all messages: fixed ones for golden bytes, random ones for round trips.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::merkle_samples as merkle;
use super::strong_samples as strong;
use crate::{
    Confirmation, Expiry, Hello, Ingest, KEY_BYTES_MAX, PageItem, Request, Response, Role, Route,
    SettledItem, Shipment, ShippedBatch,
};
use crate::{GcRequest, PageRequest, ScanPageRequest};
use ringkeep_base::error::{Detail, Error, ErrorKind};
use ringkeep_base::ids::{
    Actor, BucketId, ClusterId, CopyNumber, Dot, Epoch, NodeNumber, PartitionId, Time, TraceId,
};
use ringkeep_base::versions::VersionRange;
use ringkeep_causality::Payload;
use ringkeep_ring::RequestedLevel;

const ROUTE: Route = Route {
    bucket: BucketId(7),
    partition: PartitionId(258),
    epoch: Epoch {
        era: 1,
        number: 515,
    },
    sloppy: false,
    trace: TraceId(0),
};
const SLOPPY_ROUTE: Route = Route {
    sloppy: true,
    ..ROUTE
};

const DOT: Dot = Dot {
    time: Time(0x0011_2233_4455_6677),
    actor: Actor {
        node: NodeNumber(3),
        copy: CopyNumber(0x0102_0304_0506_0708),
    },
};

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// A hello with every field set.
pub(super) fn hello() -> Hello {
    Hello {
        cluster_name: "shop".to_owned(),
        is_large: false,
        token: None,
        versions: VersionRange { least: 1, most: 2 },
        role: Role::Member,
        cluster: Some(ClusterId(*b"0123456789abcdef")),
        number: Some(NodeNumber(4)),
        start: 5,
        nonce: 6,
        address: "[::1]:7400".to_owned(),
        epoch: Epoch { era: 0, number: 8 },
        now: Time(9 << 16),
        id: "k3v9".to_owned(),
    }
}

fn collect(confirmed: Option<Time>, order: Option<Time>) -> Request {
    let hash = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;
    let settled = |key, truncate| SettledItem {
        key: bytes(key),
        hash,
        truncate,
    };
    let items = vec![settled("user:1", false), settled("user:2", true)];
    let Route {
        epoch,
        partition,
        bucket,
        ..
    } = ROUTE;
    Request::Collect(GcRequest {
        epoch,
        partition,
        bucket,
        confirmed,
        order,
        items,
    })
}

fn settled_requests() -> [(&'static str, Request); 2] {
    let order = collect(Some(Time(77)), Some(Time(99)));
    [
        ("collect: what is settled", collect(None, None)),
        ("collect: an order", order),
    ]
}

fn shipment() -> Shipment {
    let shipped = ShippedBatch {
        owners: vec![NodeNumber(4), NodeNumber(5)],
        batch: ingest(),
    };
    Shipment::pack(&[shipped]).expect("two siblings are below the limit")
}

fn ingest() -> Ingest {
    let records = ["user:1", "user:2"]
        .map(|key| (bytes(key), bytes("record")))
        .into();
    Ingest {
        route: ROUTE,
        captured: Time(77),
        records,
    }
}

/// At least one named request of every kind. Those with a trace id use the given one.
pub(super) fn requests(trace: TraceId) -> Vec<(&'static str, Request)> {
    let key = bytes("user:1");
    let apply = |route: Route| Request::Apply {
        route: Route { trace, ..route },
        key: bytes("user:1"),
        captured: Time(77),
        record: bytes("record"),
    };
    let write = |change, expires, context, need| Request::Write {
        route: Route { trace, ..ROUTE },
        key: bytes("user:1"),
        change,
        expires,
        context,
        need,
        floor: Time(77),
        timeout_ms: 5_000,
    };
    let page = |partition, bucket, inclusive, records| {
        Request::Page(PageRequest {
            epoch: ROUTE.epoch,
            trace,
            partition,
            bucket,
            after: bytes("\0\0\0\u{7}user:1"),
            inclusive,
            end: Bytes::new(),
            prefix: bytes("user:"),
            items_max: 256,
            bytes_max: 1 << 20,
            records,
            sloppy: records,
        })
    };
    let scan = Request::Scan(ScanPageRequest {
        bucket: BucketId(7),
        epoch: ROUTE.epoch,
        trace,
        after: bytes("a"),
        inclusive: true,
        end: bytes("z"),
        prefix: Bytes::new(),
        items_max: 100,
        bytes_max: 1 << 20,
        need: RequestedLevel::Level(2),
        timeout_ms: 5_000,
        values: true,
        sloppy: true,
    });
    let route = Route { trace, ..ROUTE };
    let some = (Expiry::AfterMs(60_000), Some(bytes("clock")));
    vec![
        ("apply", apply(ROUTE)),
        ("sloppy apply", apply(SLOPPY_ROUTE)),
        (
            "fetch",
            Request::Fetch {
                route,
                key: key.clone(),
                full: true,
            },
        ),
        (
            "page",
            page(Some(PartitionId(258)), Some(BucketId(7)), true, false),
        ),
        ("page of every copy", page(None, None, false, true)),
        (
            "write",
            write(
                Payload::Value(bytes("value")),
                some.0,
                some.1,
                RequestedLevel::Count(2),
            ),
        ),
        (
            "write of a tombstone",
            write(
                Payload::Tombstone,
                Expiry::Bucket,
                None,
                RequestedLevel::Level(1),
            ),
        ),
        (
            "read",
            Request::Read {
                route,
                key,
                need: RequestedLevel::Default,
                timeout_ms: 5_000,
                reply_bytes_max: u32::MAX,
            },
        ),
        ("scan", scan),
        ("control request", Request::Control(bytes("protobuf"))),
    ]
    .into_iter()
    .chain([
        ("ship", Request::Ship(shipment())),
        ("ingest", Request::Ingest(ingest())),
    ])
    .chain(settled_requests())
    .chain(strong::requests(route))
    .chain(
        merkle::requests(ROUTE.epoch)
            .into_iter()
            .map(|(name, request)| (name, Request::Merkle(request))),
    )
    .collect()
}

/// At least one named response of every kind.
pub(super) fn responses() -> Vec<(&'static str, Response)> {
    let now = Time(99 << 16);
    let item = |key, content| PageItem {
        bucket: BucketId(7),
        partition: PartitionId(258),
        key: bytes(key),
        content: bytes(content),
    };
    let replicas = BTreeMap::from([("n2".to_owned(), "no answer".to_owned())]);
    let unavailable = Error::new(ErrorKind::QuorumUnavailable, "1 of 2 replicas answered")
        .maybe_applied_if(true)
        .with_detail(Detail::Quorum {
            needed: 2,
            received: 1,
            replicas,
        });
    let crowded = Error::new(ErrorKind::TooManySiblings, "100 siblings")
        .with_detail(Detail::TooManySiblings { limit: 100 });
    vec![
        ("applied", Response::Applied { winner: DOT, now }),
        (
            "record",
            Response::Record {
                record: Some(bytes("record")),
                now,
            },
        ),
        ("no record", Response::Record { record: None, now }),
        (
            "digest",
            Response::Digest {
                hash: Some(0x0123_4567_89ab_cdef_0011_2233_4455_6677),
                now,
            },
        ),
        ("no digest", Response::Digest { hash: None, now }),
        (
            "page",
            Response::Page {
                items: vec![item("a", "record"), item("b", "")],
                more: true,
                counts: false,
                now,
            },
        ),
        (
            "written",
            Response::Written {
                dot: DOT,
                seen: bytes("clock"),
                owners: 2,
                fallbacks: 1,
                now,
            },
        ),
        ("stale epoch", Response::StaleEpoch { epoch: ROUTE.epoch }),
        ("not owner", Response::NotOwner { epoch: ROUTE.epoch }),
        ("stale record", Response::StaleRecord { now }),
        (
            "shipped",
            Response::Shipped {
                confirmed: vec![3, 0],
                epoch: ROUTE.epoch,
                now,
            },
        ),
        (
            "collected",
            Response::Collected {
                answers: vec![Confirmation::Yes, Confirmation::No, Confirmation::Differs],
                now,
            },
        ),
        ("control response", Response::Control(bytes("protobuf"))),
        ("failed for want of a quorum", Response::Failed(unavailable)),
        ("failed for siblings", Response::Failed(crowded)),
        (
            "failed",
            Response::Failed(Error::new(ErrorKind::Timeout, "the deadline passed")),
        ),
        ("late", Response::Late { ms: 9_000 }),
    ]
    .into_iter()
    .chain(strong::responses())
    .chain(
        merkle::responses()
            .into_iter()
            .map(|(name, response)| (name, Response::Merkle(response))),
    )
    .collect()
}

fn any_bytes(most: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..=most).prop_map(Bytes::from)
}

fn any_key() -> impl Strategy<Value = Bytes> {
    prop_oneof![8 => any_bytes(40), 1 => any_bytes(KEY_BYTES_MAX)]
}

fn any_time() -> impl Strategy<Value = Time> {
    (0..Time::LIMIT.0).prop_map(Time)
}

fn any_epoch() -> impl Strategy<Value = Epoch> {
    any::<(u32, u64)>().prop_map(|(era, number)| Epoch { era, number })
}

fn any_trace() -> impl Strategy<Value = TraceId> {
    any::<u64>().prop_map(TraceId)
}

fn any_dot() -> impl Strategy<Value = Dot> {
    (any_time(), any::<u32>(), any::<u64>()).prop_map(|(time, node, copy)| Dot {
        time,
        actor: Actor {
            node: NodeNumber(node),
            copy: CopyNumber(copy),
        },
    })
}

fn any_route() -> impl Strategy<Value = Route> {
    (any::<(u32, u16, bool)>(), any_epoch(), any_trace()).prop_map(
        |((bucket, partition, sloppy), epoch, trace)| {
            let bucket = BucketId(bucket);
            let partition = PartitionId(partition);
            Route {
                bucket,
                partition,
                epoch,
                sloppy,
                trace,
            }
        },
    )
}

fn any_need() -> impl Strategy<Value = RequestedLevel> {
    prop_oneof![
        Just(RequestedLevel::Default),
        any::<u8>().prop_map(RequestedLevel::Count),
        any::<u8>().prop_map(RequestedLevel::Level)
    ]
}

fn any_write() -> impl Strategy<Value = Request> {
    let change = prop_oneof![
        Just(Payload::Tombstone),
        any_bytes(300).prop_map(Payload::Value)
    ];
    let expires = prop_oneof![
        Just(Expiry::Bucket),
        any::<u64>().prop_map(Expiry::AfterMs),
        any::<u64>().prop_map(Expiry::ElapsedMs),
        any::<u64>().prop_map(Expiry::AtMs)
    ];
    let context = option::of(any_bytes(100));
    (
        any_route(),
        any_key(),
        change,
        expires,
        context,
        any_need(),
        any_time(),
        any::<u32>(),
    )
        .prop_map(
            |(route, key, change, expires, context, need, floor, timeout_ms)| Request::Write {
                route,
                key,
                change,
                expires,
                context,
                need,
                floor,
                timeout_ms,
            },
        )
}

fn any_page() -> impl Strategy<Value = Request> {
    let scope = (option::of(any::<u16>()), option::of(any::<u32>()));
    let range = (any_key(), any::<bool>(), any_key(), any_key());
    (
        (any_epoch(), any_trace()),
        scope,
        range,
        any::<(u32, u32, bool, bool)>(),
    )
        .prop_map(
            |(
                (epoch, trace),
                (partition, bucket),
                (after, inclusive, end, prefix),
                (items_max, bytes_max, records, sloppy),
            )| {
                Request::Page(PageRequest {
                    epoch,
                    trace,
                    partition: partition.map(PartitionId),
                    bucket: bucket.map(BucketId),
                    after,
                    inclusive,
                    end,
                    prefix,
                    items_max,
                    bytes_max,
                    records,
                    sloppy,
                })
            },
        )
}

fn any_scan() -> impl Strategy<Value = Request> {
    let range = (any_key(), any::<bool>(), any_key(), any_key());
    (
        any::<u32>(),
        (any_epoch(), any_trace()),
        range,
        any_need(),
        any::<(u32, u32, u32, bool, bool)>(),
    )
        .prop_map(
            |(
                bucket,
                (epoch, trace),
                (after, inclusive, end, prefix),
                need,
                (items_max, bytes_max, timeout_ms, values, sloppy),
            )| {
                Request::Scan(ScanPageRequest {
                    bucket: BucketId(bucket),
                    epoch,
                    trace,
                    after,
                    inclusive,
                    end,
                    prefix,
                    items_max,
                    bytes_max,
                    need,
                    timeout_ms,
                    values,
                    sloppy,
                })
            },
        )
}

fn any_collect() -> impl Strategy<Value = Request> {
    let item =
        (any_key(), any::<u128>(), any::<bool>()).prop_map(|(key, hash, truncate)| SettledItem {
            key,
            hash,
            truncate,
        });
    let place = (any_epoch(), any::<u16>(), any::<u32>());
    (
        place,
        option::of((any_time(), option::of(any_time()))),
        vec(item, 0..6),
    )
        .prop_map(|((epoch, partition, bucket), times, items)| {
            Request::Collect(GcRequest {
                epoch,
                partition: PartitionId(partition),
                bucket: BucketId(bucket),
                confirmed: times.map(|(confirmed, _)| confirmed),
                order: times.and_then(|(_, order)| order),
                items,
            })
        })
}

/// Generates random requests.
pub(super) fn any_request() -> impl Strategy<Value = Request> {
    prop_oneof![
        (any_route(), any_key(), any_time(), any_bytes(300)).prop_map(
            |(route, key, captured, record)| Request::Apply {
                route,
                key,
                captured,
                record
            }
        ),
        (any_route(), any_key(), any::<bool>()).prop_map(|(route, key, full)| Request::Fetch {
            route,
            key,
            full
        }),
        (any_route(), any_key(), any_need(), any::<u32>()).prop_map(
            |(route, key, need, timeout_ms)| Request::Read {
                route,
                key,
                need,
                timeout_ms,
                reply_bytes_max: u32::MAX,
            }
        ),
        any_write(),
        any_page(),
        any_scan(),
        any_collect(),
        (any_epoch(), any::<u64>())
            .prop_map(|(epoch, seed)| Request::Merkle(merkle::any_request(epoch, seed))),
        (any_route(), any_key(), any_time(), any_bytes(300)).prop_map(
            |(route, key, captured, record)| {
                let shipped = ShippedBatch {
                    owners: vec![NodeNumber(9)],
                    batch: Ingest {
                        route,
                        captured,
                        records: vec![(key, record)],
                    },
                };
                Request::Ship(Shipment::pack(&[shipped]).expect("one sibling is below the limit"))
            }
        ),
        (
            any_route(),
            any_time(),
            prop::collection::vec((any_key(), any_bytes(300)), 0..4)
        )
            .prop_map(|(route, captured, records)| Request::Ingest(Ingest {
                route,
                captured,
                records
            })),
        (any_route(), any::<u64>()).prop_map(|(route, seed)| strong::any_request(route, seed)),
        any_bytes(300).prop_map(Request::Control),
    ]
}

fn any_confirmation() -> impl Strategy<Value = Confirmation> {
    prop::sample::select(&[Confirmation::No, Confirmation::Yes, Confirmation::Differs][..])
}

fn any_item() -> impl Strategy<Value = PageItem> {
    (any::<u32>(), any::<u16>(), any_key(), any_bytes(100)).prop_map(
        |(bucket, partition, key, content)| PageItem {
            bucket: BucketId(bucket),
            partition: PartitionId(partition),
            key,
            content,
        },
    )
}

fn any_failure() -> impl Strategy<Value = Error> {
    let replicas = proptest::collection::btree_map(".{0,20}", ".{0,40}", 0..5);
    let detail = prop_oneof![
        Just(Detail::None),
        (any::<u32>(), any::<u32>(), replicas).prop_map(|(needed, received, replicas)| {
            Detail::Quorum {
                needed,
                received,
                replicas,
            }
        }),
        any::<u32>().prop_map(|limit| Detail::TooManySiblings { limit }),
    ];
    (
        prop::sample::select(&ErrorKind::ALL[..]),
        ".{0,200}",
        any::<bool>(),
        detail,
    )
        .prop_map(|(kind, message, maybe, detail)| {
            Error::new(kind, message)
                .maybe_applied_if(maybe)
                .with_detail(detail)
        })
}

/// Generates random responses.
pub(super) fn any_response() -> impl Strategy<Value = Response> {
    prop_oneof![
        (any_dot(), any_time()).prop_map(|(winner, now)| Response::Applied { winner, now }),
        (option::of(any_bytes(300)), any_time())
            .prop_map(|(record, now)| Response::Record { record, now }),
        (option::of(any::<u128>()), any_time())
            .prop_map(|(hash, now)| Response::Digest { hash, now }),
        (vec(any_item(), 0..6), any::<(bool, bool)>(), any_time()).prop_map(
            |(items, (more, counts), now)| Response::Page {
                items,
                more,
                counts,
                now
            }
        ),
        (any_dot(), any_bytes(100), any::<(u8, u8)>(), any_time()).prop_map(
            |(dot, seen, (owners, fallbacks), now)| Response::Written {
                dot,
                seen,
                owners,
                fallbacks,
                now
            }
        ),
        any_epoch().prop_map(|epoch| Response::StaleEpoch { epoch }),
        any_epoch().prop_map(|epoch| Response::NotOwner { epoch }),
        any_time().prop_map(|now| Response::StaleRecord { now }),
        (vec(any_confirmation(), 0..9), any_time())
            .prop_map(|(answers, now)| Response::Collected { answers, now }),
        any::<u64>().prop_map(|seed| Response::Merkle(merkle::any_response(seed))),
        any::<u64>().prop_map(strong::any_response),
        any_bytes(300).prop_map(Response::Control),
        any_failure().prop_map(Response::Failed),
        any::<u32>().prop_map(|ms| Response::Late { ms }),
    ]
}
