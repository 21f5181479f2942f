//! Samples of all control messages with every field set, for golden bytes and fuzzing. The bytes of a released version
//! must not change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::control::{self, Kind, encode_topology};
use ringkeep_base::ids::{
    Actor, BucketId, ClusterId, CopyNumber, Dot, Epoch, NodeNumber, PartitionId, Time,
};
use ringkeep_base::{Capabilities, Error, ErrorKind, VersionRange};
use ringkeep_causality::{Payload, Record, Sibling};
use ringkeep_membership::consensus::{Ballot, Vote};
use ringkeep_membership::gossip::{Ack, Syn};
use ringkeep_membership::{Decree, Digest, GossipState, LifeReport};
use ringkeep_ring::moves::Report;
use ringkeep_ring::shard::{Position, ShardId, Term};
use ringkeep_ring::{
    BucketSettings, Consistency, Departure, Level, Location, Member, Placement, Replicas, Resolver,
    Stage, Topology,
};

type Samples = Vec<(&'static str, Kind)>;

const CLUSTER: ClusterId = ClusterId(*b"0123456789abcdef");
const EPOCH: Epoch = Epoch { era: 1, number: 9 };
const EARLIER: Epoch = Epoch { era: 0, number: 5 };

fn nodes<C: FromIterator<NodeNumber>>(numbers: &[u32]) -> C {
    numbers.iter().copied().map(NodeNumber).collect()
}

fn member(number: u32, id: &str, location: &str) -> Member {
    Member {
        number: NodeNumber(number),
        id: id.to_owned(),
        location: Location::parse(location).unwrap(),
        capacity: 1.5,
        durable: true,
        capabilities: Capabilities {
            versions: VersionRange { least: 2, most: 3 },
            redis: true,
        },
        ephemeral: false,
        is_learner: false,
        machine: 0,
        skipped: Epoch::default(),
    }
}

fn joiner() -> Member {
    let mut joiner = member(0, "w8qj", "gcp/us/c");
    joiner.capabilities.redis = false;
    Member {
        ephemeral: true,
        is_learner: true,
        machine: 0x0102_0304_0506_0708,
        skipped: EARLIER,
        ..joiner
    }
}

fn per_data_centre(counts: &[(&str, u8)]) -> Replicas {
    let entry = |(name, count): &(&str, u8)| ((*name).to_owned(), *count);
    Replicas::PerDc(counts.iter().map(entry).collect())
}

fn buckets() -> [BucketSettings; 3] {
    let default = BucketSettings {
        w: Level::Count(2),
        sloppy: true,
        changed: EARLIER,
        earlier: [(Replicas::Count(2), [PartitionId(0)].into())].into(),
        ..BucketSettings::eventual("default", Replicas::Count(3))
    };
    let carts = BucketSettings {
        id: BucketId(1),
        r: Level::Count(1),
        w: Level::Consistency(Consistency::LocalQuorum),
        resolver: Resolver::Siblings,
        ttl_ms: Some(60_000),
        changed: EPOCH,
        earlier: [(per_data_centre(&[("eu", 1)]), [PartitionId(1)].into())].into(),
        ..BucketSettings::eventual("carts", per_data_centre(&[("eu", 2), ("us", 1)]))
    };
    let cache = BucketSettings {
        id: BucketId(2),
        has_had_local_reads: true,
        scripts: true,
        max_bytes: Some(1 << 30),
        changed: EPOCH,
        ..BucketSettings::named("cache", Replicas::Count(3))
    };
    [default, carts, cache]
}

fn placement(eu: [&[u32]; 2], us: [&[u32]; 2], order: [&[u16]; 2]) -> Placement {
    Placement {
        lists: BTreeMap::from([
            ("eu".to_owned(), eu.map(nodes).into()),
            ("us".to_owned(), us.map(nodes).into()),
        ]),
        order: order.map(<[u16]>::to_vec).into(),
    }
}

/// A valid topology with two data centres and two moving partitions.
pub(super) fn topology() -> Topology {
    let members = [
        member(1, "k3v9", "aws/eu/a"),
        member(2, "p0zd", "aws/eu/b"),
        member(3, "t5mx", "gcp/us/a"),
        member(4, "b7rn", "gcp/us/b"),
    ];
    Topology {
        cluster: CLUSTER,
        context_key: *b"fedcba9876543210",
        epoch: EPOCH,
        rebuilt_from: [EARLIER].into(),
        operator_era: EPOCH.era,
        partitions: 2,
        members: members.map(|member| (member.number, member)).into(),
        placement: placement(
            [&[1, 2], &[2, 1]],
            [&[3, 4], &[3]],
            [&[0, 1, 0, 1], &[0, 1, 0]],
        ),
        target: Some(placement(
            [&[1, 2], &[1, 2]],
            [&[4, 3], &[4, 3]],
            [&[0, 1, 0, 1], &[1, 0, 1, 0]],
        )),
        moves: BTreeMap::from([
            (PartitionId(0), Stage::Joint),
            (PartitionId(1), Stage::Dropping(nodes(&[2]))),
        ]),
        departing: [(NodeNumber(2), Departure::Removed)].into(),
        relocating: [(NodeNumber(3), Location::parse("aws/eu/c").unwrap())].into(),
        departed: [0x0123_4567_89ab_cdef].into(),
        changed: vec![Epoch { era: 0, number: 3 }, Epoch { era: 1, number: 8 }],
        buckets: buckets().map(|bucket| (bucket.id, bucket)).into(),
        voters: nodes(&[1, 3, 4]),
        next_node: 5,
        next_bucket: 3,
        sealed: true,
        lost: [PartitionId(3), PartitionId(7)].into(),
        restoring: [0x1122_3344].into(),
        opening: true,
        loading: [ShardId {
            partition: PartitionId(1),
            bucket: BucketId(2),
        }]
        .into(),
        left_out: [NodeNumber(2)].into(),
        emptying: [ShardId {
            partition: PartitionId(2),
            bucket: BucketId(1),
        }]
        .into(),
        waived: [ShardId {
            partition: PartitionId(3),
            bucket: BucketId(1),
        }]
        .into(),
        loaded: [(
            ShardId {
                partition: PartitionId(0),
                bucket: BucketId(1),
            },
            Time(76),
        )]
        .into(),
        unheard: [(NodeNumber(1), EARLIER)].into(),
        losses: [(
            ShardId {
                partition: PartitionId(3),
                bucket: BucketId(1),
            },
            EARLIER,
        )]
        .into(),
        forced: EARLIER,
        origin: CLUSTER,
        generation: 1,
        version_floor: Time(77),
        load_floor: Time(76),
        moved: true,
        version: 2,
        upgrade_waited_ms: 600_000,
        uses_redis: true,
    }
}

fn peers() -> Vec<control::Peer> {
    vec![control::Peer {
        number: NodeNumber(3),
        address: "db3.example:7400".to_owned(),
        start: 12,
    }]
}

fn failure() -> Error {
    Error::new(ErrorKind::QuorumUnavailable, "1 of 2 replicas answered").maybe_applied_if(true)
}

fn paxos() -> Samples {
    let decree = Decree {
        cluster: CLUSTER,
        epoch: EPOCH,
    };
    let ballot = Ballot {
        round: 7,
        node: NodeNumber(2),
    };
    let promised = Ballot {
        round: 8,
        node: NodeNumber(3),
    };
    let value = encode_topology(&topology());
    let prepare = control::Prepare {
        decree,
        ballot,
        addresses: 7,
    };
    let promise = control::Promise {
        promised,
        accepted: Some(Vote {
            ballot,
            value: value.clone(),
        }),
        founder: Some(joiner()),
        has_archive: true,
    };
    let accept = control::Accept {
        decree,
        ballot,
        value,
    };
    vec![
        ("prepare", Kind::Prepare(prepare)),
        ("promise", Kind::Promise(promise)),
        ("accept", Kind::Accept(accept)),
        ("accepted", Kind::Accepted(control::Accepted { promised })),
    ]
}

fn topologies() -> Samples {
    let topology = Arc::new(topology());
    let learn = control::Learn {
        epoch: EPOCH,
        patch: control::Patch::between(b"the old topology", b"the new topology"),
        topology: Some(Arc::clone(&topology)),
        peers: peers(),
        recipients: nodes(&[4, 300]),
    };
    let fetch = control::FetchTopology {
        cluster: Some(CLUSTER),
        have: EPOCH,
    };
    let reply = control::TopologyReply {
        epoch: Some(EPOCH),
        topology: Some(Arc::clone(&topology)),
        peers: peers(),
    };
    let join = control::Join {
        member: joiner(),
        address: "db5.example:7400".to_owned(),
        replace: "p0zd".to_owned(),
        under_name: true,
    };
    let joined = control::JoinReply {
        topology,
        peers: peers(),
        lacks_majority: true,
    };
    let report = Report {
        epoch: EPOCH,
        copied: [(PartitionId(258), EARLIER)].into(),
        agreed: [(PartitionId(259), EARLIER)].into(),
        dropped: [(PartitionId(3), EARLIER)].into(),
        keeps: true,
        down: nodes(&[2, 4]),
        incomplete: [PartitionId(5), PartitionId(258)].into(),
        stranded: [ShardId {
            partition: PartitionId(5),
            bucket: BucketId(1),
        }]
        .into(),
        recovering: [PartitionId(3)].into(),
        busy: true,
        missed: [(NodeNumber(2), Duration::from_secs(31))].into(),
        closing: true,
        has_archive: true,
        stored_bytes: 1 << 40,
        unreadable: true,
    };
    vec![
        ("learn", Kind::Learn(learn)),
        ("fetch_topology", Kind::FetchTopology(fetch.clone())),
        ("verify_topology", Kind::VerifyTopology(fetch)),
        ("topology_reply", Kind::TopologyReply(reply)),
        ("join", Kind::Join(join)),
        ("join_reply", Kind::JoinReply(joined)),
        (
            "ask_moves",
            Kind::AskMoves(control::AskMoves { epoch: EPOCH }),
        ),
        ("moves_reply", Kind::MovesReply(report)),
    ]
}

fn gossip() -> Samples {
    let state = |number| GossipState {
        number: NodeNumber(number),
        address: "db3.example:7400".to_owned(),
        start: 12,
        heartbeat: 300,
        version: 4,
        epoch: EPOCH,
        load: 6,
        suspects: nodes(&[2, 300]),
        now: Time(99 << 16),
        redis: "db3.example:6379".to_owned(),
        release: "0.1.0".to_owned(),
        recovering: [PartitionId(0), PartitionId(258)].into(),
        problems: vec!["the disk is full".to_owned()],
        life: LifeReport {
            phase: "serving".to_owned(),
            waits_for: "the archive".to_owned(),
            set_aside: "some writes".to_owned(),
        },
        system_ms: 99,
    };
    let digest = Digest {
        number: NodeNumber(4),
        start: 5,
        heartbeat: 6,
        version: 7,
    };
    let syn = Syn {
        own: state(3),
        digests: vec![digest],
    };
    let gossip = control::Gossip {
        cluster: CLUSTER,
        syn,
    };
    let ack = Ack {
        own: state(1),
        states: vec![state(2), state(4)],
        wanted: nodes(&[3, 300]),
        digests: vec![digest],
    };
    let delta = control::GossipDelta {
        padding: Bytes::from_static(&[0; 3]),
        cluster: CLUSTER,
        states: vec![state(3)],
    };
    vec![
        ("gossip", Kind::Gossip(gossip)),
        ("gossip_reply", Kind::GossipReply(ack)),
        ("gossip_delta", Kind::GossipDelta(delta)),
        (
            "gossip_delta_reply",
            Kind::GossipDeltaReply(control::GossipDeltaReply {}),
        ),
    ]
}

fn status() -> Samples {
    let member = control::MemberInfo {
        number: 2,
        id: "p0zd".to_owned(),
        address: "db2.example:7400".to_owned(),
        location: "aws/eu/b".to_owned(),
        state: "suspect".to_owned(),
        phase: "serving".to_owned(),
        waits_for: "the archive".to_owned(),
        owns: 0.25,
        hints_pending: 17,
        version: "0.1.0".to_owned(),
    };
    let status = control::Status {
        health: "degraded".to_owned(),
        available: true,
        epoch: 9,
        partitions: 256,
        partitions_available: 255,
        partitions_moving: 3,
        archive_lag_ms: Some(4_200),
        archive_eventual_lag_ms: Some(21_000),
        members: vec![member],
        notes: vec!["member p0zd is away".to_owned()],
    };
    let reply = control::StatusReply {
        status,
        cluster: Some(CLUSTER),
        unsettled: 9,
        operations_done: vec![0, 5, 1_000],
        operations_failed: 2,
        unready: "closing".to_owned(),
    };
    let persisted = control::PersistReply {
        start: 12,
        losses: 1,
    };
    vec![
        ("status", Kind::Status(control::AskStatus::default())),
        ("status_reply", Kind::StatusReply(reply)),
        ("error", Kind::Error(failure())),
        ("ask_loss", Kind::AskLoss(control::AskLoss { of_all: true })),
        (
            "loss_reply",
            Kind::LossReply(control::LossReply {
                has_lost_keys: true,
            }),
        ),
        ("persist", Kind::Persist(control::Persist {})),
        ("persist_reply", Kind::PersistReply(persisted)),
    ]
}

fn explanation() -> control::Explanation {
    let record = control::HeldRecord {
        values: 2,
        tombstones: 1,
        expired: 3,
        hash: "00ff".to_owned(),
        time_ms: 1_700_000_000_000,
        age_ms: 250,
        clock_entries: 4,
    };
    let replica = control::ReplicaInfo {
        id: "k3v9".to_owned(),
        number: 1,
        role: "leader".to_owned(),
        state: "up".to_owned(),
        reachable: true,
        error: Some("no answer".to_owned()),
        counts: false,
        recovering: true,
        record: Some(record),
        hints_pending: 1,
    };
    let read = control::ReadAnswer {
        r: 2,
        answer: "unavailable".to_owned(),
        siblings: 2,
        reason: Some("1 of 2 owners count".to_owned()),
    };
    control::Explanation {
        bucket: "carts".to_owned(),
        partition: 258,
        epoch: 9,
        answered_by: "k3v9".to_owned(),
        replicas: vec![replica],
        reads: vec![read],
    }
}

#[test]
fn an_explanation_without_bound_is_refused() {
    let mut long = explanation();
    long.reads = vec![long.reads[0].clone(); 1_025];
    assert!(control::decode(&control::encode(Kind::ExplainReply(long))).is_err());
}

fn inquiries() -> Samples {
    let bucket = BucketId(1);
    let key = Bytes::from_static(b"user:1");
    let inspect = control::Inspect {
        bucket,
        key: key.clone(),
        epoch: EPOCH,
    };
    let actor = Actor {
        node: NodeNumber(2),
        copy: CopyNumber(1),
    };
    let sibling = Sibling {
        dot: Dot {
            time: Time(5),
            actor,
        },
        payload: Payload::Tombstone,
        expires: None,
    };
    let key_state = control::KeyState {
        record: Some(Record::first(sibling)),
        recovering: true,
        missing_owners: nodes(&[2, 4]),
    };
    let explain = control::Explain {
        bucket,
        key,
        epoch: EPOCH,
        timeout_ms: 5_000,
    };
    vec![
        ("inspect", Kind::Inspect(inspect)),
        ("inspect_reply", Kind::InspectReply(key_state)),
        ("fetch_memory", Kind::FetchMemory(control::FetchMemory {})),
        (
            "memory_reply",
            Kind::MemoryReply(control::MemoryUse {
                process_bytes: 90 << 20,
                memory_bytes: 256 << 20,
            }),
        ),
        ("explain", Kind::Explain(explain)),
        ("explain_reply", Kind::ExplainReply(explanation())),
    ]
}

fn events() -> Samples {
    let request = control::EventsRequest {
        after: Some(0),
        max: 50,
        wait_ms: 1_000,
        source: "k3v9/12".to_owned(),
        since_ms: 7,
    };
    let event = control::ClusterEvent {
        number: 41,
        time_ms: 1_700_000_000_000,
        kind: "member_down".to_owned(),
        node: Some("p0zd".to_owned()),
        node_number: Some(2),
        detail: "enough members suspect it".to_owned(),
    };
    let page = control::EventsPage {
        events: vec![event],
        last: 42,
        missed: 3,
        source: "k3v9/12".to_owned(),
        time_ms: 8,
    };
    vec![
        ("fetch_events", Kind::FetchEvents(request)),
        ("events_reply", Kind::EventsReply(page)),
    ]
}

fn tasks() -> Samples {
    let id = 0x00ff_00ff_00ff_00ff;
    let start = control::StartTask {
        operation: r#"{"repair":{"bucket":"carts"}}"#.to_owned(),
        epoch: Some(EPOCH),
    };
    let report = control::TaskReport {
        id: control::TaskId {
            node: NodeNumber(2),
            number: id,
        },
        kind: "repair".to_owned(),
        progress: 0.5,
        detail: "3 of 6 members have compared".to_owned(),
        outcome: Some(Err(failure())),
    };
    let reply = control::TaskReply {
        report,
        topology: Some(Arc::new(topology())),
    };
    vec![
        ("start_task", Kind::StartTask(start)),
        (
            "await_task",
            Kind::AwaitTask(control::AwaitTask { id, wait_ms: 500 }),
        ),
        ("cancel_task", Kind::CancelTask(control::CancelTask { id })),
        ("task_reply", Kind::TaskReply(reply)),
    ]
}

fn archive() -> Samples {
    let shard = ShardId {
        partition: PartitionId(3),
        bucket: BucketId(1),
    };
    let position = Position {
        term: Term {
            epoch: EPOCH,
            round: 2,
            leader: NodeNumber(1),
        },
        version: Time(77),
    };
    let poll = |marks| {
        Kind::PollArchive(control::PollArchive {
            epoch: EPOCH,
            marks,
        })
    };
    let polled = control::PolledArchive {
        epoch: EPOCH,
        last_epoch: EPOCH,
        is_damaged: true,
        ahead: [(shard, Some(position))].into(),
        copies: control::PolledCopies {
            changed: vec![control::CopyChanges {
                shard,
                root: 9,
                since: Some(u128::MAX),
            }],
            unsure: vec![PartitionId(1)],
            incomplete: vec![PartitionId(2)],
        },
    };
    let key = Bytes::from_static(b"user:1");
    let fetch = control::FetchChanges {
        shard,
        since: Some(9),
        after: Some(key.clone()),
    };
    let changes = control::ChangesPage {
        items: vec![control::ChangedRecord {
            key,
            record: None,
            was_removed: true,
        }],
        more: true,
    };
    let revision = ringkeep_ring::HeadRevision {
        edition: ringkeep_ring::ArchiveEdition {
            created_ms: 6,
            strong_ms: Some(7),
        },
        counter: 8,
        token: 9,
    };
    let edition = Some(revision.edition);
    let news = control::ArchiveNews {
        nonce: 5,
        strong_ms: Some(1_700_000_000_000),
        eventual_ms: None,
        served: 2,
        activity: "10 % of 20 MB are restored".to_owned(),
        failure: Some(failure()),
        watches_head: true,
        is_cut_off: true,
        would_recover: true,
        url: "s3://bucket/app".to_owned(),
        created_ms: Some(6),
        revision: Some(revision),
        has_caches: true,
    };
    let ticket = control::ArchiveTicket {
        nonce: 5,
        demand: 3,
    };
    vec![
        (
            "poll_strong",
            poll(control::ArchiveMarks::Strong([(shard, position)].into())),
        ),
        (
            "poll_eventual",
            poll(control::ArchiveMarks::Eventual([(shard, vec![9])].into())),
        ),
        ("polled_archive", Kind::PolledArchive(polled)),
        ("fetch_changes", Kind::FetchChanges(fetch)),
        ("changes", Kind::Changes(changes)),
        ("archive_news", Kind::ArchiveNews(news)),
        (
            "hurry_archive",
            Kind::HurryArchive(control::HurryArchive {}),
        ),
        ("archive_ticket", Kind::ArchiveTicket(ticket)),
        (
            "find_archive",
            Kind::FindArchive(control::FindArchive {
                url: "s3://bucket/app".to_owned(),
                edition,
            }),
        ),
        (
            "find_upload",
            Kind::FindUpload(control::FindUpload {
                url: "s3://bucket/app".to_owned(),
                revision,
            }),
        ),
        (
            "upload_search",
            Kind::UploadSearch(control::UploadSearch::Missed),
        ),
        (
            "found_archive",
            Kind::FoundArchive(control::FoundArchive {
                edition,
                has_url: true,
            }),
        ),
        (
            "ask_watermark",
            Kind::AskWatermark(control::AskWatermark {
                created_ms: 6,
                raises: true,
            }),
        ),
        (
            "watermark",
            Kind::Watermark(control::Watermark { unix_ms: 7 }),
        ),
        (
            "power_failures",
            Kind::PowerFailures(control::PowerFailures {
                ages_ms: [(8, 9)].into(),
            }),
        ),
    ]
}

/// At least one named sample of every kind.
pub(super) fn messages() -> Samples {
    [
        paxos(),
        topologies(),
        gossip(),
        status(),
        inquiries(),
        events(),
        tasks(),
        archive(),
    ]
    .concat()
}
