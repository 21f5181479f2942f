//! Hostile, foreign or outdated gossip and requests are rejected with a reason, and change nothing.

use std::sync::Arc;

use crate::{TIMEOUT, until};
use bytes::Bytes;
use ringkeep::{Env, ErrorKind, Node, Settings};
use ringkeep_base::ids::{BucketId, ClusterId, Epoch, NodeNumber, Time, TraceId};
use ringkeep_base::versions::RELEASE;
use ringkeep_membership::gossip::Syn;
use ringkeep_membership::{Digest, GossipState};
use ringkeep_ring::{Member, RequestedLevel, Topology};
use ringkeep_testing::{Cluster, Logged, stranger};
use ringkeep_wire::control::{self, Kind};
use ringkeep_wire::{Connection, Hello, Limits, Request, Response, Role, Route, TcpTransport};

pub(crate) const CENTURY_MS: u64 = 100 * 365 * 86_400_000;

pub(crate) fn counted(node: &Node, what: &str) -> f64 {
    node.metrics()
        .get(&format!("refused_{what}"))
        .copied()
        .unwrap_or_default()
}

/// A hostile peer that speaks the protocol.
pub(crate) struct Liar {
    pub(crate) env: Env,
    hello: Hello,
    pub(crate) connection: Arc<Connection>,
}

impl Liar {
    pub(crate) fn hello(node: &Node) -> Hello {
        // The third member was killed. The peer pretends to be a later start of it.
        let id = node
            .topology()
            .unwrap()
            .members
            .get(&NodeNumber(3))
            .unwrap()
            .id
            .clone();
        Hello {
            id,
            number: Some(NodeNumber(3)),
            start: 2,
            ..stranger::hello(node).unwrap()
        }
    }

    pub(crate) async fn dial(env: &Env, node: &Node, hello: Hello) -> ringkeep::Result<Self> {
        let transport = TcpTransport::new(env, Limits::default());
        let dialed = stranger::dial(env, &transport, node, hello.clone()).await;
        dialed.map(|connection| Self {
            env: env.clone(),
            hello,
            connection,
        })
    }

    /// Gossip as n3 would send it after its second start, except for `change`.
    pub(crate) fn gossip(&self, change: impl FnOnce(&mut control::Gossip)) -> Kind {
        let own = GossipState {
            number: NodeNumber(3),
            start: 2,
            heartbeat: 1,
            epoch: self.hello.epoch,
            ..GossipState::default()
        };
        let digests = Vec::new();
        let mut gossip = control::Gossip {
            cluster: self.hello.cluster.unwrap(),
            syn: Syn { own, digests },
        };
        change(&mut gossip);
        Kind::Gossip(gossip)
    }

    pub(crate) async fn tell(&self, kind: Kind) -> Kind {
        self.send(control::encode(kind)).await
    }

    pub(crate) async fn send(&self, message: Bytes) -> Kind {
        let deadline = self.env.deadline(TIMEOUT);
        let response = self
            .connection
            .call(&Request::Control(message), deadline)
            .await
            .unwrap();
        match response {
            Response::Control(bytes) => control::decode(&bytes).unwrap(),
            Response::Failed(error) => Kind::Error(error),
            other => panic!("{other:?}"),
        }
    }

    /// The node's clock, as its responses show it.
    pub(crate) async fn clock(&self, node: &Node) -> Time {
        let key = Bytes::from_static(b"k");
        let topology = node.topology().unwrap();
        let route = route_of(&topology, topology.epoch, &key);
        let read = Request::Read {
            route,
            key,
            need: RequestedLevel::Count(1),
            timeout_ms: 5_000,
            reply_bytes_max: u32::MAX,
        };
        match self
            .connection
            .call(&read, self.env.deadline(TIMEOUT))
            .await
            .unwrap()
        {
            Response::Record { now, .. } => now,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) async fn three() -> (Cluster, Env, Node) {
    let cluster = Cluster::start(crate::eventual_cluster()).await.unwrap();
    cluster
        .node(0)
        .unwrap()
        .default_bucket()
        .put("k", "v")
        .w(3)
        .await
        .unwrap();
    let node = cluster.node(0).unwrap();
    cluster.kill(2).await.unwrap();
    (
        cluster,
        Env::system(tokio::runtime::Handle::current()).unwrap(),
        node,
    )
}

fn first(gossip: &mut control::Gossip) -> &mut GossipState {
    &mut gossip.syn.own
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_that_cannot_be_true_is_refused_and_changes_nothing() {
    let (cluster, env, node) = three().await;
    let liar = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    let states = async |node: &Node| {
        let members = node.status().await.unwrap().members;
        members
            .into_iter()
            .map(|member| (member.number, member.address))
            .collect::<Vec<_>>()
    };
    let before = (states(&node).await, node.topology().unwrap().epoch);
    // Members may mention a new member before the topology that names it arrives, so count from here.
    let early = counted(&node, "gossip_stranger");
    let refused = [
        liar.gossip(|gossip| gossip.cluster = ClusterId([9; 16])),
        liar.gossip(|gossip| first(gossip).start = 7),
        liar.gossip(|gossip| first(gossip).number = NodeNumber(99)),
        liar.gossip(|gossip| gossip.syn.digests = vec![Digest::default(); 5_000]),
        liar.gossip(|gossip| first(gossip).suspects = (0..5_000).map(NodeNumber).collect()),
    ];
    let without_sender = control::encode(liar.gossip(|_| {})).slice(..18);
    for lie in refused
        .map(control::encode)
        .into_iter()
        .chain([without_sender])
    {
        let Kind::Error(failure) = liar.send(lie).await else {
            panic!("not refused")
        };
        assert_eq!(
            failure.kind(),
            ErrorKind::InvalidArgument,
            "{}",
            failure.message()
        );
    }
    // False claims about other members are skipped. The exchange continues.
    let taken = [
        liar.gossip(|gossip| {
            gossip.syn.digests = vec![Digest {
                number: NodeNumber(2),
                start: 1_000,
                heartbeat: 9,
                version: 9,
            }];
        }),
        liar.gossip(|gossip| {
            gossip.syn.digests = vec![Digest {
                number: NodeNumber(77),
                start: 1,
                heartbeat: 9,
                version: 9,
            }];
        }),
        liar.gossip(|gossip| {
            gossip.syn.digests = vec![Digest {
                number: NodeNumber(2),
                start: 1,
                heartbeat: u64::MAX,
                version: 9,
            }];
        }),
    ];
    for lie in taken {
        let Kind::GossipReply(reply) = liar.tell(lie).await else {
            panic!("no answer")
        };
        assert_eq!(reply.wanted, []);
    }
    let counts = [
        "foreign_cluster",
        "impostor",
        "stranger",
        "forged_start",
        "unsound",
    ]
    .map(|what| counted(&node, &format!("gossip_{what}")));
    assert_eq!(counts, [1.0, 2.0, early + 1.0, 1.0, 1.0]);
    assert_eq!(
        (states(&node).await, node.topology().unwrap().epoch),
        before
    );
    // A connection that identifies no member cannot speak for one.
    let nobody = Hello {
        role: Role::Joiner,
        id: "nobody".to_owned(),
        number: None,
        ..Liar::hello(&node)
    };
    let nobody = Liar::dial(&env, &node, nobody).await.unwrap();
    assert!(matches!(
        nobody.tell(nobody.gossip(|_| {})).await,
        Kind::Error(_)
    ));
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_the_release_that_each_member_runs() {
    let (cluster, env, node) = three().await;
    let other = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    other
        .tell(other.gossip(|gossip| "9.9.9".clone_into(&mut first(gossip).release)))
        .await;
    let members = node.status().await.unwrap().members;
    let releases: Vec<_> = members
        .iter()
        .map(|member| member.version.as_str())
        .collect();
    assert_eq!(releases, [RELEASE, RELEASE, "9.9.9"]);
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_with_an_unknown_epoch_or_a_clock_far_ahead_is_ignored() {
    let (cluster, env, node) = three().await;
    let liar = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    let before = liar.clock(&node).await;
    let epoch = node.topology().unwrap().epoch;
    liar.tell(liar.gossip(|gossip| {
        first(gossip).epoch = Epoch {
            era: 0,
            number: 1 << 40,
        };
        first(gossip).now = Time::from_unix_ms(before.unix_ms() + CENTURY_MS);
    }))
    .await;
    until(&env, "the epoch is rejected", || {
        counted(&node, "gossip_epoch") == 1.0
    })
    .await;
    assert_eq!(node.topology().unwrap().epoch, epoch);
    assert_eq!(counted(&node, "clock_ahead"), 1.0);
    assert!(liar.clock(&node).await.unix_ms() < before.unix_ms() + 60_000);
    node.default_bucket().put("k", "w").w(2).await.unwrap();
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hello_of_an_earlier_or_impossible_start_is_turned_away() {
    let (cluster, env, node) = three().await;
    let hello = |start| Hello {
        role: Role::Member,
        number: Some(NodeNumber(2)),
        start,
        ..Liar::hello(&node)
    };
    let lies = [
        ("hello_old_start", hello(0)),
        ("hello_clone", hello(1)),
        ("hello_forged_start", hello(1 << 40)),
    ];
    for (what, hello) in lies {
        let Err(error) = Liar::dial(&env, &node, hello).await else {
            panic!("{what}: accepted")
        };
        assert_eq!(
            (error.kind(), counted(&node, what)),
            (ErrorKind::Locked, 1.0),
            "{what}: {error}"
        );
    }
    // Other members and clients cannot claim n2's number either. That would lock out the real n2.
    for (what, role) in [
        ("hello_foreign_number", Role::Member),
        ("hello_client_number", Role::Client),
    ] {
        let hello = Hello {
            role,
            id: "somebody".to_owned(),
            ..hello(1_000)
        };
        assert!(
            Liar::dial(&env, &node, hello).await.is_err(),
            "{what}: accepted"
        );
        assert_eq!(counted(&node, what), 1.0, "{what}");
    }
    // The real members are still accepted.
    cluster.restart(2).await.unwrap();
    cluster.kill(1).await.unwrap();
    cluster.restart(1).await.unwrap();
    cluster.settle(TIMEOUT).await.unwrap();
    crate::until_healthy(&node).await;
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_cluster_is_turned_away_and_changes_nothing() {
    let (cluster, env, node) = three().await;
    let before = (
        node.status().await.unwrap().members.len(),
        node.topology().unwrap().epoch,
    );
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings {
        path: Some(directory.path().to_owned()),
        ..crate::eventual()
    };
    let listen = Some("127.0.0.1:0".to_owned());
    let alone = Settings {
        listen: listen.clone(),
        create: true,
        ..settings.clone()
    };
    let founder = Node::open(alone, env.clone()).await.unwrap();
    founder.default_bucket().put("k", "theirs").await.unwrap();
    founder.close(None).await.unwrap();
    // Its operator now gives it the seeds of the wrong cluster.
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let seeds = vec![node.address().unwrap().to_owned()];
    let seeded = Settings {
        listen: listen.clone(),
        seeds,
        ..settings.clone()
    };
    let refused = Node::open(seeded, env.clone()).await.unwrap_err();
    assert!(refused.message().contains("another cluster"), "{refused}");
    let env = Env::system(tokio::runtime::Handle::current()).unwrap();
    let foreign = Node::open(Settings { listen, ..settings }, env.clone())
        .await
        .unwrap();
    assert_eq!(
        foreign.default_bucket().get("k").await.unwrap().unwrap(),
        "theirs"
    );
    assert_eq!(foreign.status().await.unwrap().members.len(), 1);
    let hello = stranger::hello(&foreign).unwrap();
    let Err(error) = Liar::dial(&env, &node, hello).await else {
        panic!("the node accepted the peer")
    };
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
    assert!(error.message().contains("belongs to cluster"), "{error}");
    assert!(counted(&node, "hello_foreign_cluster") >= 1.0);
    assert_eq!(
        (
            node.status().await.unwrap().members.len(),
            node.topology().unwrap().epoch
        ),
        before
    );
    assert_eq!(node.default_bucket().get("k").await.unwrap().unwrap(), "v");
    foreign.close(None).await.unwrap();
    cluster.close().await.unwrap();
}

/// The route of a key in the default bucket, as seen under an epoch.
pub(crate) fn route_of(topology: &Topology, epoch: Epoch, key: &[u8]) -> Route {
    let bucket = BucketId(0);
    let partition = topology.partition_of(bucket, key);
    Route {
        bucket,
        partition,
        epoch,
        sloppy: false,
        trace: TraceId(0),
    }
}

/// On one thread, because `Logged` records only the thread of the test.
#[tokio::test]
async fn refused_gossip_is_logged_with_its_reason() {
    let logged = Logged::here();
    let (cluster, env, node) = three().await;
    let liar = Liar::dial(&env, &node, Liar::hello(&node)).await.unwrap();
    liar.tell(liar.gossip(|gossip| gossip.cluster = ClusterId([9; 16])))
        .await;
    let lines = logged.with("gossip_foreign_cluster");
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(
        lines[0].contains("refused")
            && lines[0].contains("reason=\"")
            && lines[0].contains("count=1"),
        "{lines:?}"
    );
    cluster.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_cannot_be_replaced() {
    let (cluster, env, node) = three().await;
    let joiner = Hello {
        role: Role::Joiner,
        id: "nobody".to_owned(),
        number: None,
        ..Liar::hello(&node)
    };
    let joiner = Liar::dial(&env, &node, joiner).await.unwrap();
    let live = cluster.node(1).unwrap().id();
    let mut member = Member::named("newcomer");
    member.capabilities.versions.most = 2;
    let join = control::Join {
        member,
        address: "127.0.0.1:1".to_owned(),
        replace: live,
        under_name: false,
    };
    let Kind::Error(failure) = joiner.tell(Kind::Join(join)).await else {
        panic!("the member can join")
    };
    assert!(
        failure
            .message()
            .contains("is running: only a node that is down can be replaced"),
        "{}",
        failure.message()
    );
    assert_eq!(node.topology().unwrap().members.len(), 3);
    cluster.close().await.unwrap();
}
