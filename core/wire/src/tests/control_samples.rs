//! Samples of all control messages with every field set, for golden bytes and fuzzing. If a message gets a
//! new field, add a second sample. The bytes of existing samples must not change.

use bytes::Bytes;
use prost::Message;

use crate::control::{Kind, proto};

const EPOCH: proto::Epoch = proto::Epoch { era: 1, number: 9 };
const EARLIER: proto::Epoch = proto::Epoch { era: 0, number: 5 };
const BALLOT: proto::Ballot = proto::Ballot { round: 7, node: 2 };
const LATER_BALLOT: proto::Ballot = proto::Ballot { round: 8, node: 3 };

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn cluster() -> Bytes {
    bytes("0123456789abcdef")
}

fn member(number: u32, id: &str, location: &str) -> proto::Member {
    proto::Member {
        number,
        id: id.to_owned(),
        location: location.to_owned(),
        capacity: 1.5,
        durable: true,
        ephemeral: false,
        on_probation: false,
        machine: 0,
        skipped: None,
        version_least: 2,
        version_most: 3,
        lacks_redis: false,
    }
}

fn joiner() -> proto::Member {
    member(0, "w8qj", "gcp/us/c")
}

fn count(count: u32) -> Option<proto::Level> {
    Some(proto::Level {
        level: Some(proto::level::Level::Count(count)),
    })
}

fn consistency(code: u32) -> Option<proto::Level> {
    Some(proto::Level {
        level: Some(proto::level::Level::Consistency(code)),
    })
}

fn per_data_centre(counts: &[(&str, u32)]) -> proto::PerDataCentre {
    proto::PerDataCentre {
        counts: counts
            .iter()
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect(),
    }
}

fn default_bucket() -> proto::Bucket {
    let earlier = proto::Earlier {
        n: Some(proto::earlier::N::Count(2)),
        // The first partition.
        partitions: Bytes::from_static(&[1]),
    };
    proto::Bucket {
        name: "default".to_owned(),
        n: Some(proto::bucket::N::Count(3)),
        r: consistency(2),
        w: count(2),
        sloppy: true,
        resolver: 1,
        changed: Some(EARLIER),
        earlier: vec![earlier],
        ..proto::Bucket::default()
    }
}

fn carts() -> proto::Bucket {
    let earlier = proto::Earlier {
        n: Some(proto::earlier::N::PerDataCentre(per_data_centre(&[(
            "eu", 1,
        )]))),
        partitions: Bytes::from_static(&[2]),
    };
    proto::Bucket {
        id: 1,
        name: "carts".to_owned(),
        n: Some(proto::bucket::N::PerDataCentre(per_data_centre(&[
            ("eu", 2),
            ("us", 1),
        ]))),
        r: count(1),
        w: consistency(5),
        resolver: 2,
        ttl_ms: Some(60_000),
        changed: Some(EPOCH),
        earlier: vec![earlier],
        ..proto::Bucket::default()
    }
}

fn accounts() -> proto::Bucket {
    proto::Bucket {
        id: 2,
        name: "accounts".to_owned(),
        n: Some(proto::bucket::N::Count(3)),
        r: consistency(2),
        w: consistency(2),
        resolver: 1,
        changed: Some(EPOCH),
        strong: true,
        ..proto::Bucket::default()
    }
}

/// A valid topology with two data centres and two moving partitions.
pub(super) fn topology() -> proto::Topology {
    let centre = |name: &str, nodes: [u32; 4]| proto::DataCentre {
        name: name.to_owned(),
        positions: 2,
        nodes: nodes.to_vec(),
    };
    proto::Topology {
        cluster: cluster(),
        context_key: bytes("fedcba9876543210"),
        epoch: Some(EPOCH),
        partitions: 2,
        members: vec![
            member(1, "k3v9", "aws/eu/a"),
            member(2, "p0zd", "aws/eu/b"),
            member(3, "t5mx", "gcp/us/a"),
            member(4, "b7rn", "gcp/us/b"),
        ],
        data_centres: vec![centre("eu", [1, 2, 2, 1]), centre("us", [3, 4, 3, 0])],
        order: vec![0, 1, 0, 1, 0, 1, 0, 65_535],
        changed_eras: vec![0, 1],
        changed_numbers: vec![3, 8],
        buckets: vec![default_bucket(), carts(), accounts()],
        voters: vec![1, 3, 4],
        next_node: 5,
        next_bucket: 3,
        sealed: true,
        target_centres: vec![centre("eu", [1, 2, 1, 2]), centre("us", [4, 3, 4, 3])],
        target_order: vec![0, 1, 0, 1, 1, 0, 1, 0],
        moves: vec![
            proto::Move {
                partition: 0,
                leavers: Vec::new(),
            },
            proto::Move {
                partition: 1,
                leavers: vec![2],
            },
        ],
        departing: vec![proto::Departing {
            number: 2,
            removed: true,
        }],
        relocating: Vec::new(),
        departed: vec![0x0123_4567_89ab_cdef],
        lost: vec![3, 7],
        restoring: None,
        version_floor: 0,
        uses_redis: false,
        moved: true,
        version: 2,
        rebuilt_from: Some(EARLIER),
    }
}

fn peers() -> Vec<proto::Peer> {
    vec![proto::Peer {
        number: 3,
        address: "db3.example:7400".to_owned(),
        start: 12,
    }]
}

fn failure() -> proto::Failure {
    proto::Failure {
        code: "QUORUM_UNAVAILABLE".to_owned(),
        message: "1 of 2 replicas answered".to_owned(),
        maybe_applied: true,
        detail: 0,
    }
}

fn agreement() -> Vec<(&'static str, Kind)> {
    let decree = || {
        Some(proto::Decree {
            cluster: cluster(),
            epoch: Some(EPOCH),
        })
    };
    let ballot = Some(BALLOT);
    let promised = Some(LATER_BALLOT);
    let value = || Bytes::from(topology().encode_to_vec());
    let promise = proto::Promise {
        decree: decree(),
        ballot,
        promised,
        accepted: Some(proto::Vote {
            ballot,
            value: value(),
        }),
        founder: Some(joiner()),
    };
    vec![
        (
            "prepare",
            Kind::Prepare(proto::Prepare {
                decree: decree(),
                ballot,
                addresses: 7,
            }),
        ),
        ("promise", Kind::Promise(promise)),
        (
            "accept",
            Kind::Accept(proto::Accept {
                decree: decree(),
                ballot,
                value: value(),
            }),
        ),
        (
            "accepted",
            Kind::Accepted(proto::Accepted {
                decree: decree(),
                ballot,
                promised,
            }),
        ),
    ]
}

fn topologies() -> Vec<(&'static str, Kind)> {
    let epoch = Some(EPOCH);
    let topology = Some(topology());
    let reply = proto::TopologyReply {
        epoch,
        topology: topology.clone(),
        peers: peers(),
    };
    let join = proto::Join {
        member: Some(joiner()),
        address: "db5.example:7400".to_owned(),
        replace: "p0zd".to_owned(),
        under_name: false,
    };
    let relocating = vec![proto::Relocating {
        number: 3,
        location: "aws/eu/c".to_owned(),
    }];
    let relocated = topology.clone().map(|topology| proto::Topology {
        relocating,
        ..topology
    });
    let relocating = proto::TopologyReply {
        epoch,
        topology: relocated,
        peers: peers(),
    };
    let restored = topology.clone().map(|topology| proto::Topology {
        restoring: Some(0x1122_3344),
        version_floor: 77,
        ..topology
    });
    let restoring = proto::TopologyReply {
        epoch,
        topology: restored,
        peers: peers(),
    };
    let with_redis = topology.clone().map(|topology| proto::Topology {
        uses_redis: true,
        ..topology
    });
    let uses_redis = proto::TopologyReply {
        epoch,
        topology: with_redis,
        peers: peers(),
    };
    let lacks_redis = proto::Join {
        member: Some(proto::Member {
            lacks_redis: true,
            ..joiner()
        }),
        ..join.clone()
    };
    let joined = proto::JoinReply {
        number: 5,
        topology: topology.clone(),
        peers: peers(),
    };
    vec![
        (
            "learn",
            Kind::Learn(proto::Learn {
                topology,
                peers: peers(),
                recipients: vec![4, 300],
                epoch: Some(proto::Epoch { era: 0, number: 7 }),
                patch: Some(proto::Patch::between(
                    b"the old topology",
                    b"the new topology",
                )),
            }),
        ),
        (
            "fetch_topology",
            Kind::FetchTopology(proto::FetchTopology {
                cluster: cluster(),
                have: epoch,
            }),
        ),
        ("topology_reply", Kind::TopologyReply(reply)),
        ("join", Kind::Join(join)),
        ("join_reply", Kind::JoinReply(joined)),
        (
            "topology_reply: relocating",
            Kind::TopologyReply(relocating),
        ),
        ("topology_reply: restoring", Kind::TopologyReply(restoring)),
        (
            "topology_reply: uses_redis",
            Kind::TopologyReply(uses_redis),
        ),
        ("join: lacks_redis", Kind::Join(lacks_redis)),
    ]
}

fn gossip() -> Vec<(&'static str, Kind)> {
    let state = |number| proto::State {
        number,
        address: "db3.example:7400".to_owned(),
        start: 12,
        heartbeat: 300,
        version: 4,
        epoch: Some(EPOCH),
        load: 6,
        suspects: vec![2, 300],
        now: 99 << 16,
        redis: "db3.example:6379".to_owned(),
        release: "0.1.0".to_owned(),
        recovering: vec![0, 258],
        problems: vec!["the disk is full".to_owned()],
        system_ms: 99,
    };
    let digest = proto::Digest {
        number: 4,
        start: 5,
        heartbeat: 6,
        version: 7,
    };
    let gossip = proto::Gossip {
        cluster: cluster(),
        self_: Some(state(3)),
        digests: vec![digest],
    };
    let reply = proto::GossipReply {
        self_: Some(state(1)),
        states: vec![state(2), state(4)],
        wanted: vec![3, 300],
        digests: vec![digest],
    };
    let delta = proto::GossipDelta {
        cluster: cluster(),
        states: vec![state(3)],
    };
    vec![
        ("gossip", Kind::Gossip(gossip)),
        ("gossip_reply", Kind::GossipReply(reply)),
        ("gossip_delta", Kind::GossipDelta(delta)),
    ]
}

fn moves_and_status() -> Vec<(&'static str, Kind)> {
    let epoch = Some(EPOCH);
    let reached = |partition| {
        vec![proto::Reached {
            partition,
            since: Some(EARLIER),
        }]
    };
    let moves = proto::MovesReply {
        epoch,
        copied: reached(258),
        agreed: reached(258),
        dropped: reached(3),
        keeps: true,
        down: vec![2, 4],
        incomplete: vec![5, 258],
        recovering: vec![3],
        busy: true,
        missed_ms: [(2, 31_000)].into(),
        closing: true,
        stored_bytes: 0,
    };
    let member = proto::NodeStatus {
        number: 2,
        id: "p0zd".to_owned(),
        address: "db2.example:7400".to_owned(),
        location: "aws/eu/b".to_owned(),
        state: "suspect".to_owned(),
        owns: 0.25,
        hints_pending: 17,
        version: "0.1.0".to_owned(),
    };
    let status = proto::StatusReply {
        unready: "closing".to_owned(),
        health: "degraded".to_owned(),
        epoch,
        partitions: 256,
        partitions_available: 255,
        partitions_moving: 3,
        members: vec![member],
        cluster: cluster(),
        sealed: true,
        unsettled: 9,
        notes: vec!["member p0zd is away".to_owned()],
        available: true,
        operations_done: vec![0, 5, 1_000],
        operations_failed: 2,
    };
    vec![
        ("ask_moves", Kind::AskMoves(proto::AskMoves { epoch })),
        ("moves_reply", Kind::MovesReply(moves)),
        ("status", Kind::Status(proto::Status::default())),
        ("status_reply", Kind::StatusReply(status)),
        ("error", Kind::Error(failure())),
        ("persist", Kind::Persist(proto::Persist {})),
        (
            "persist_reply",
            Kind::PersistReply(proto::PersistReply {
                start: 12,
                losses: 1,
            }),
        ),
    ]
}

fn explanation() -> proto::ExplainReply {
    let record = proto::HeldRecord {
        values: 2,
        tombstones: 1,
        expired: 3,
        hash: "00ff".to_owned(),
        time_ms: 1_700_000_000_000,
        age_ms: 250,
        clock_entries: 4,
    };
    let replica = proto::ReplicaReply {
        id: "k3v9".to_owned(),
        number: 1,
        role: "leader".to_owned(),
        state: "up".to_owned(),
        error: Some("no answer".to_owned()),
        recovering: true,
        record: Some(record),
        hints_pending: 1,
    };
    let read = proto::ReadAnswer {
        r: 2,
        answer: "unavailable".to_owned(),
        siblings: 2,
        reason: Some("1 of 2 owners count".to_owned()),
    };
    proto::ExplainReply {
        bucket: "carts".to_owned(),
        partition: 258,
        epoch: 9,
        answered_by: "k3v9".to_owned(),
        replicas: vec![replica],
        reads: vec![read],
    }
}

fn inquiries() -> Vec<(&'static str, Kind)> {
    let key = bytes("user:1");
    let epoch = Some(EPOCH);
    let inspected = proto::InspectReply {
        record: bytes("record"),
        recovering: true,
        owed: vec![2, 4],
    };
    let fetch = proto::FetchEvents {
        after: Some(0),
        max: 50,
        wait_ms: 1_000,
        source: "k3v9/12".to_owned(),
        since_ms: 7,
    };
    let event = proto::ClusterEvent {
        number: 41,
        time_ms: 1_700_000_000_000,
        kind: "member_down".to_owned(),
        node: Some("p0zd".to_owned()),
        node_number: Some(2),
        detail: "enough members suspect it".to_owned(),
    };
    let events = proto::EventsReply {
        events: vec![event],
        last: 42,
        missed: 3,
        source: "k3v9/12".to_owned(),
        now_ms: 8,
    };
    vec![
        (
            "inspect",
            Kind::Inspect(proto::Inspect {
                bucket: 1,
                key: key.clone(),
                epoch,
            }),
        ),
        ("inspect_reply", Kind::InspectReply(inspected)),
        (
            "explain",
            Kind::Explain(proto::Explain {
                bucket: 1,
                key,
                epoch,
                timeout_ms: 5_000,
            }),
        ),
        ("explain_reply", Kind::ExplainReply(explanation())),
        ("fetch_events", Kind::FetchEvents(fetch)),
        ("events_reply", Kind::EventsReply(events)),
    ]
}

fn tasks() -> Vec<(&'static str, Kind)> {
    let id = 0x00ff_00ff_00ff_00ff;
    let epoch = Some(EPOCH);
    let operation = "{\"repair\":{\"bucket\":\"carts\"}}".to_owned();
    let reply = proto::TaskReply {
        node: 2,
        id,
        kind: "repair".to_owned(),
        progress: 0.5,
        detail: "3 of 6 members have compared".to_owned(),
        done: true,
        error: Some(failure()),
        topology: Some(topology()),
    };
    vec![
        (
            "start_task",
            Kind::StartTask(proto::StartTask { operation, epoch }),
        ),
        ("task_status", Kind::TaskStatus(proto::TaskStatus { id })),
        ("cancel_task", Kind::CancelTask(proto::CancelTask { id })),
        ("task_reply", Kind::TaskReply(reply)),
        (
            "sweep_status",
            Kind::SweepStatus(proto::SweepStatus { epoch }),
        ),
        (
            "sweep_reply",
            Kind::SweepReply(proto::SweepReply { swept: true }),
        ),
    ]
}

/// At least one named sample of every kind.
pub(super) fn messages() -> Vec<(&'static str, Kind)> {
    let parts = [
        agreement(),
        topologies(),
        gossip(),
        moves_and_status(),
        inquiries(),
        tasks(),
    ];
    parts.into_iter().flatten().collect()
}
