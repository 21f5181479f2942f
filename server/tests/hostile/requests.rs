//! Generates hostile requests from the tables: the commands of the Redis gateway, the routes of the admin port,
//! and the golden vectors, which contain every message of the wire protocol.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ringkeep::Env;
use ringkeep_admin::{ROUTES, Right};
use ringkeep_base::env::SystemClock;
use ringkeep_base::hex;
use ringkeep_base::ids::{BucketId, NodeNumber, TraceId};
use ringkeep_commands::{Call, Command, Expected, KEYS_MAX, Rights};
use ringkeep_gateway::command::{COMMANDS, Keys, Run};
use ringkeep_ring::{RequestedLevel, Topology};
use ringkeep_wire::control;
use ringkeep_wire::feed::{FeedAction, FeedRequest, TOPICS_MAX, Topic};
use ringkeep_wire::strong::{Transact, Transaction};
use ringkeep_wire::{FrameDecoder, Kind, Request, Route, ScanPageRequest};

use crate::attack::{Attack, Message};

/// Keys with values of 8 MiB, and of 60 kB. The last of each has a partition of its own.
pub(crate) const LARGE_KEYS: [&str; 4] = ["{a}1", "{a}2", "{a}3", "large"];
/// Keys of the eventual bucket with two siblings of almost 8 MiB. Two are neighbours in a table.
pub(crate) const SIBLING_KEYS: [&str; 3] = ["{a}4", "{a}5", "siblings"];
pub(crate) const MEDIUM_KEYS: [&str; 2] = ["{a}m", "medium"];
/// Collections of the default bucket: the first letter of their commands, their key, and the command that adds an
/// element.
pub(crate) const COLLECTIONS: [(char, &str, &str); 5] = [
    ('h', "{a}hash", "HSET {a}hash #"),
    ('l', "{a}list", "RPUSH {a}list"),
    ('s', "{a}set", "SADD {a}set"),
    ('x', "{a}stream", "XADD {a}stream * #"),
    ('z', "{a}zset", "ZADD {a}zset #"),
];
const WORDS: [&str; 15] = [
    "0", "1", "-1", "3", "10000", "8000000", "-8000000", "-", "+", "*", "*0*0*0*1", "MATCH",
    "COUNT", "get", "all",
];
/// Most bytes that one connection sends.
const SENT_BYTES_MAX: usize = 24 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Port {
    Wire,
    Redis,
    Http,
}

/// The commands of the Redis port are attacked in two groups, because the second one needs other data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Group {
    /// Strings, keys and the connection, together with the other ports.
    Strings,
    /// Collections, scripts and channels.
    Collections,
}

impl Group {
    fn of(command: &ringkeep_gateway::command::Command) -> Self {
        let is_named =
            command.uses_channels() || matches!(command.name, "keys" | "script" | "wait");
        if is_named || is_extension(command) || matches!(command.run, Run::Script) {
            Self::Collections
        } else {
            Self::Strings
        }
    }
}

/// Whether leaders run a command with a function of the crate `redis`.
fn is_extension(command: &ringkeep_gateway::command::Command) -> bool {
    match command.run {
        Run::Keys(command) | Run::Blocking(command) => command.basic().is_none(),
        _ => command.name == "copy",
    }
}

pub(crate) struct Generator {
    /// The indexes of the Redis commands of its group.
    commands: Vec<usize>,
    random: Env,
    topology: Arc<Topology>,
    subcommands: Vec<Vec<String>>,
    /// One or more frames of each kind, and each control message.
    frames: Vec<(Kind, Bytes)>,
    filler: Bytes,
}

fn vectors(file: &str) -> impl Iterator<Item = Bytes> + use<> {
    let path = format!("{}/../tests/vectors/{file}", env!("CARGO_MANIFEST_DIR"));
    let all: BTreeMap<String, String> =
        serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    all.into_values()
        .map(|digits| hex::decode(&digits).unwrap().into())
}

fn command<T: AsRef<[u8]>>(arguments: &[T]) -> Message {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    (None, bytes.into())
}

fn frame(request: &Request) -> Message {
    let mut body = Vec::new();
    let tail = request.encode(&mut body);
    body.extend_from_slice(tail);
    (Some(request.kind()), body.into())
}

/// Repeats a message. Bytes are joined, so that many arrive in one read.
fn repeated((kind, bytes): Message, times: usize) -> Vec<Message> {
    let times = times.min(SENT_BYTES_MAX / bytes.len().max(1)).max(1);
    if kind.is_some() {
        vec![(kind, bytes); times]
    } else {
        vec![(None, bytes.repeat(times).into())]
    }
}

fn transaction(commands: Vec<Message>) -> Vec<Message> {
    [
        vec![command(&["MULTI"])],
        commands,
        vec![command(&["EXEC"])],
    ]
    .concat()
}

impl Generator {
    pub(crate) fn new(
        seed: u64,
        topology: Arc<Topology>,
        subcommands: Vec<Vec<String>>,
        group: Group,
    ) -> Self {
        let random = Env::new(
            tokio::runtime::Handle::current(),
            Arc::new(SystemClock),
            seed,
            String::new(),
        );
        let decode = |bytes: Bytes| {
            FrameDecoder::new(1 << 20)
                .decode(&mut BytesMut::from(bytes))
                .unwrap()
                .unwrap()
        };
        let frames = vectors("wire.json")
            .map(decode)
            .map(|frame| (frame.kind, frame.body));
        let frames = frames
            .chain(vectors("control.json").map(|body| (Kind::ControlRequest, body)))
            .collect();
        let commands = (0..COMMANDS.len())
            .filter(|index| Group::of(&COMMANDS[*index]) == group)
            .collect();
        Self {
            commands,
            random,
            topology,
            subcommands,
            frames,
            filler: vec![b'x'; 8 << 20].into(),
        }
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.random.random_below(bound as u64)).unwrap()
    }

    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn key(&self) -> Bytes {
        match self.below(8) {
            0 => MEDIUM_KEYS[0].into(),
            1 => format!("{{a}}{:04000}", self.below(600)).into(),
            2 | 3 => self.pick(&SIBLING_KEYS[..2]).into(),
            _ => self.pick(&LARGE_KEYS[..3]).into(),
        }
    }

    fn argument(&self) -> Bytes {
        match self.below(6) {
            0 => self
                .filler
                .slice(..self.pick(&[0, 1_000, 30_000, 1 << 20, 8 << 20])),
            1 => self.key(),
            _ => self.pick(&WORDS).into(),
        }
    }

    fn redis(&self, index: usize) -> Vec<Message> {
        let entry = &COMMANDS[self.commands[index]];
        let subcommands = &self.subcommands[self.commands[index]];
        let more = if entry.arity < 0 {
            self.pick(&[0, 0, 1, 2, 4, 1_000, 40_000])
        } else {
            0
        };
        let mut arguments = vec![Bytes::from(entry.name)];
        if !subcommands.is_empty() {
            arguments.push(self.pick(subcommands).into());
        }
        let count = usize::try_from(entry.arity.abs()).unwrap() + more;
        let mut bytes = 0;
        let has_collection = is_extension(entry) && entry.group != "bitmap";
        let collection = COLLECTIONS
            .iter()
            .find(|(letter, ..)| has_collection && entry.name.starts_with(*letter));
        let key = || collection.map_or_else(|| self.key(), |(_, key, _)| Bytes::from(*key));
        let same = (more > 4).then(|| self.argument());
        while arguments.len() < count && bytes < 9 << 20 {
            let argument = match (entry.keys, arguments.len()) {
                (Keys::Counted, 1) => (count - 2).to_string().into(),
                (Keys::Streams, 1) => "STREAMS".into(),
                (Keys::Streams, at) if at > count / 2 => "0".into(),
                (Keys::All | Keys::Counted | Keys::Streams, _) | (Keys::First | Keys::Pairs, 1) => {
                    key()
                }
                (Keys::Everything, 1) => "0".into(),
                _ => same.clone().unwrap_or_else(|| self.argument()),
            };
            bytes += argument.len();
            arguments.push(argument);
        }
        let commands = repeated(command(&arguments), self.pick(&[2, 100, 20_000]));
        match self.below(4) {
            0 => transaction(commands),
            1 => [vec![command(&["MULTI"])], commands].concat(),
            _ => commands,
        }
    }

    fn http(&self, index: usize) -> Vec<Message> {
        let route = &ROUTES[index];
        let bucket = self.pick(&["default", "eventual"]);
        let method = route.method;
        let path = route.path;
        let key = hex::encode(&self.key());
        let headers =
            "host: localhost\r\nauthorization: Bearer reader\r\ncontent-type: application/json";
        let request =
            format!("{method} {path}?bucket={bucket}&key_hex={key} HTTP/1.1\r\n{headers}\r\n\r\n");
        repeated((None, request.into()), self.pick(&[2, 1_000]))
    }

    fn bucket(&self, name: &str) -> BucketId {
        self.topology.bucket_named(name).unwrap().id
    }

    fn route(&self, bucket: &str) -> Route {
        let bucket = self.bucket(bucket);
        let epoch = self.topology.epoch;
        let partition = self.topology.partition_of(bucket, b"{a}");
        Route {
            bucket,
            partition,
            epoch,
            sloppy: false,
            trace: TraceId(1),
        }
    }

    /// A batch in which this many commands share each transaction.
    fn transact(&self, calls: impl Iterator<Item = Call>, length: usize, stale: bool) -> Request {
        let Route {
            bucket,
            partition,
            epoch,
            trace,
            ..
        } = self.route("default");
        let calls: Vec<_> = calls.collect();
        let transactions = calls
            .chunks(length)
            .map(|calls| Transaction::new(partition, calls))
            .collect();
        Request::Transact(Transact {
            trace,
            stale,
            ..Transact::new(bucket, epoch, 60_000, transactions)
        })
    }

    /// Aims a request from the vectors at the stored values, with the largest numbers.
    fn aimed(&self, mut request: Request) -> Request {
        let name = self.pick(&["default", "eventual"]);
        let latest = self.topology.epoch;
        match &mut request {
            Request::Transact(_) => {
                // `attacks_on_collections` has the commands of the extension.
                let own = &Command::ALL[..Command::ExtensionRead as usize];
                let command = self.pick(own);
                let count = self.pick(&[1, 1, 2, 4, KEYS_MAX]);
                let (arguments, length) =
                    (self.pick(&[1, 1, 2, 3, 60]), self.pick(&[1, 2, KEYS_MAX]));
                let calls = (0..count).map(|_| match self.below(2) {
                    0 => Call::check(self.key(), Expected::Present),
                    _ if command.spec().rights == Rights::Read || name == "eventual" => {
                        command.call((0..arguments).map(|_| self.key()))
                    }
                    _ => Call::get(self.key()),
                });
                return self.transact(calls, length, self.below(4) == 0);
            }
            Request::Read {
                route,
                key,
                need,
                timeout_ms,
                ..
            } => {
                (*route, *key, *need, *timeout_ms) = (
                    self.route("eventual"),
                    self.key(),
                    RequestedLevel::Default,
                    60_000,
                );
            }
            Request::Write { change, .. } => {
                *change = ringkeep_causality::Payload::Value(self.argument());
            }
            Request::Scan(ScanPageRequest {
                bucket,
                epoch,
                after,
                end,
                prefix,
                items_max,
                need,
                timeout_ms,
                sloppy,
                ..
            }) => {
                (*bucket, *epoch, *need, *sloppy) =
                    (self.bucket(name), latest, RequestedLevel::Default, false);
                (*after, *end, *prefix) = (
                    self.pick(&[Bytes::new(), self.key()]),
                    Bytes::new(),
                    Bytes::new(),
                );
                (*items_max, *timeout_ms) = (self.pick(&[1, u32::MAX]), 60_000);
            }
            Request::Control(bytes) => match control::decode(bytes) {
                Ok(control::Kind::Explain(explain)) => {
                    let bucket = self.bucket(name);
                    let key = self.key();
                    let epoch = latest;
                    let mut explain = control::Explain {
                        bucket,
                        key,
                        epoch,
                        ..explain
                    };
                    explain.timeout_ms = 60_000;
                    *bytes = control::encode(control::Kind::Explain(explain));
                }
                Ok(control::Kind::FetchEvents(fetch)) => {
                    let after = Some(self.pick(&[0, u64::MAX]));
                    let source = String::new();
                    let fetch = control::EventsRequest {
                        after,
                        source,
                        max: u32::MAX,
                        wait_ms: u32::MAX,
                        ..fetch
                    };
                    *bytes = control::encode(control::Kind::FetchEvents(fetch));
                }
                _ => {}
            },
            _ => {}
        }
        request
    }

    fn wire(&self, index: usize) -> Vec<Message> {
        let (kind, body) = self.frames[index].clone();
        let message = match Request::decode(kind, body.clone()) {
            Ok(request) if kind.is_coordinated() || kind == Kind::ControlRequest => {
                frame(&self.aimed(request))
            }
            _ => (Some(kind), self.pick(&[body, self.filler.clone()])),
        };
        repeated(message, self.pick(&[2, 60, 2_000]))
    }

    fn entries(&self, port: Port) -> usize {
        [
            self.frames.len(),
            self.commands.len(),
            ROUTES.len(),
            self.commands.len(),
        ][port as usize]
    }

    fn messages(&self, port: Port, index: usize) -> Vec<Message> {
        [Self::wire, Self::redis, Self::http, Self::redis][port as usize](self, index)
    }

    fn attack(&self, port: Port, messages: Vec<Message>, ms: u64) -> Attack {
        let connections = self.pick(&[1, 4, 30, 30, 100]);
        let reads = self.below(2) == 0;
        Attack {
            port,
            messages,
            connections,
            reads,
            duration: Duration::from_millis(ms),
        }
    }

    /// One attack for each entry of the tables.
    pub(crate) fn attack_with_each(&self, ports: &[Port]) -> Vec<Attack> {
        let mut attacks = Vec::new();
        for &port in ports {
            for index in 0..self.entries(port) {
                // A reader's other requests are only refused, so they need no long attack.
                let reads = match port {
                    Port::Wire => self.frames[index].0.is_coordinated(),
                    Port::Redis => !COMMANDS[self.commands[index]].writes,
                    Port::Http => matches!(ROUTES[index].right, Right::Watch | Right::Read),
                };
                let attack = self.attack(
                    port,
                    self.messages(port, index),
                    if reads { 100 } else { 10 },
                );
                attacks.push(Attack {
                    connections: if reads { attack.connections } else { 4 },
                    ..attack
                });
            }
        }
        attacks
    }

    /// An attack with several entries of a table.
    pub(crate) fn mixed_attack(&self, port: Port) -> Attack {
        let reads = |index: &usize| match port {
            Port::Wire => self.frames[*index].0.is_coordinated() || self.below(8) == 0,
            Port::Redis => !COMMANDS[self.commands[*index]].writes,
            Port::Http => true,
        };
        let chosen = std::iter::repeat_with(|| self.below(self.entries(port)))
            .filter(reads)
            .take(4);
        self.attack(
            port,
            chosen
                .flat_map(|index| self.messages(port, index))
                .collect(),
            400,
        )
    }

    /// Reads and scans of the largest records, on ports that fill the quota together.
    pub(crate) fn attacks_on_large_records(&self) -> Vec<Vec<Attack>> {
        let epoch = self.topology.epoch;
        let need = RequestedLevel::Default;
        let timeout_ms = 60_000;
        let read = |key: &'static str| {
            let key = Bytes::from(key);
            let route = self.route("eventual");
            let route = Route {
                partition: self.topology.partition_of(route.bucket, &key),
                ..route
            };
            frame(&Request::Read {
                route,
                key,
                need,
                timeout_ms,
                reply_bytes_max: u32::MAX,
            })
        };
        let scan = |bucket, after: &str| {
            frame(&Request::Scan(ScanPageRequest {
                bucket: self.bucket(bucket),
                epoch,
                trace: TraceId(1),
                after: after.to_owned().into(),
                inclusive: false,
                end: Bytes::new(),
                prefix: Bytes::new(),
                items_max: u32::MAX,
                bytes_max: u32::MAX,
                values: true,
                need,
                timeout_ms,
                sloppy: false,
            }))
        };
        let attack = |port, messages: &[Message], reads| {
            let messages = messages.iter().cycle().take(30).cloned().collect();
            Attack {
                port,
                messages,
                connections: 4,
                reads,
                duration: Duration::from_millis(500),
            }
        };
        let scans = ["", "medium", "{a}1", "{a}3"]
            .map(|after| [scan("default", after), scan("eventual", after)]);
        let open = [
            command(&["MULTI"]),
            command(&[&b"ECHO"[..], &self.filler[..4 << 20]]),
        ];
        let mut rounds = Vec::new();
        for (port, messages) in [
            (Port::Wire, &SIBLING_KEYS.map(read)[..]),
            (Port::Wire, scans.as_flattened()),
        ] {
            let input = Attack {
                messages: open.to_vec(),
                ..attack(Port::Redis, &open, false)
            };
            rounds.extend([
                vec![attack(port, messages, false)],
                vec![input, attack(port, messages, true)],
            ]);
        }
        // The value of this key is tiny, but lies in one block with a large one.
        let before_large = command(&["TYPE", &format!("{{a}}{:04000}", 299)]);
        let messages = repeated(before_large, 2_000);
        rounds.push(vec![Attack {
            messages,
            connections: 1,
            ..attack(Port::Redis, &open, true)
        }]);
        // Each waiting scan has a position in each partition.
        for bucket in ["default", "eventual"] {
            let messages = repeated(scan(bucket, &"z".repeat(4_000)), 300);
            rounds.push(vec![Attack {
                messages,
                ..attack(Port::Wire, &open, true)
            }]);
        }
        rounds.extend([1, 500].map(|sessions| {
            vec![Attack {
                messages: self.feeds(sessions),
                ..attack(Port::Wire, &open, true)
            }]
        }));
        rounds
    }

    /// Requests that follow ever more long topics in some sessions, and poll them without end.
    fn feeds(&self, sessions: u64) -> Vec<Message> {
        let bucket = self.bucket("default");
        let requests = (0..40 * sessions.min(12)).flat_map(|number| {
            let session = number % sessions;
            let count = if number < 40 { TOPICS_MAX } else { 1 };
            let name = |index| format!("{number:02000}{index:02000}").into();
            let topics = (0..count).map(|index| {
                (
                    Topic {
                        is_channel: false,
                        is_prefix: true,
                        name: name(index),
                    },
                    1,
                )
            });
            let follow = FeedAction::Follow {
                session,
                opens: number < sessions,
                revision: 1,
                topics: topics.collect(),
            };
            [
                follow,
                FeedAction::Poll {
                    session,
                    wait_ms: u32::MAX,
                },
            ]
        });
        requests
            .map(|action| {
                frame(&Request::Feed(FeedRequest {
                    bucket,
                    member: NodeNumber(1),
                    action,
                }))
            })
            .collect()
    }

    /// Valid commands on whole collections, which chance rarely finds, also wrapped for the wire.
    pub(crate) fn attacks_on_collections(&self) -> Vec<Attack> {
        let mut attacks = Vec::new();
        let union = format!("SUNION{}", " {a}set".repeat(900));
        for line in [
            "LRANGE {a}list 0 -1",
            "XRANGE {a}stream - +",
            "ZRANDMEMBER {a}zset -8000000 WITHSCORES",
            "KEYS *0*0*1",
            "RINGKEEP.DUMP {a}hash",
            "SORT_RO {a}list ALPHA GET # GET {a}*",
            &union,
        ] {
            let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            attacks.push((Port::Redis, repeated(command(&words), 50)));
            if let Run::Keys(extension) | Run::Blocking(extension) =
                ringkeep_gateway::command::find(&words[0]).unwrap().run
            {
                let call = extension.call(words[1].clone(), &words[1..], false, None);
                attacks.push((
                    Port::Wire,
                    repeated(frame(&self.transact([call].into_iter(), 1, false)), 50),
                ));
            }
        }
        attacks.push((
            Port::Redis,
            transaction(repeated(command(&["LRANGE", "{a}list", "0", "-1"]), 200)),
        ));
        let attack = |(port, messages)| Attack {
            connections: 4,
            ..self.attack(port, messages, 100)
        };
        attacks.into_iter().map(attack).collect()
    }

    /// Attacks that have worked before, or that need a sequence which chance rarely finds.
    pub(crate) fn known_attacks(&self) -> Vec<Attack> {
        let key = |number: usize| Bytes::from(LARGE_KEYS[number % 3]);
        let gets = |count| {
            frame(&self.transact(
                (0..count).map(|number| Call::get(key(number))),
                KEYS_MAX,
                false,
            ))
        };
        let checks = (0..KEYS_MAX).map(|number| Call::check(key(number), Expected::Present));
        let mut names = vec![command(&[&b"CLIENT"[..], b"SETNAME", &self.filler])];
        names.extend(transaction(repeated(
            command(&["CLIENT", "GETNAME"]),
            20_000,
        )));
        let mut watch = vec!["WATCH".to_owned()];
        watch.extend((0..1_000).map(|number| format!("{{a}}{number:04000}")));
        // Tests compile the gateway without optimisation, and a match cannot yield within one key.
        let pattern = "*0".repeat(100) + "x";
        let refused = |line| {
            repeated(
                (
                    None,
                    format!("{line} HTTP/1.1\r\nhost: localhost\r\n\r\n").into(),
                ),
                1_000,
            )
        };
        let leaders = "GET /api/v1/ring?bucket=default HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer reader\r\n\r\n";
        let attacks = [
            (Port::Http, repeated((None, leaders.into()), 10)),
            (Port::Wire, repeated(gets(1), 60)),
            (Port::Wire, repeated(gets(2), 60)),
            (
                Port::Wire,
                repeated(frame(&self.transact(checks, KEYS_MAX, false)), 10),
            ),
            (Port::Redis, names),
            (Port::Redis, vec![command(&watch)]),
            (
                Port::Redis,
                transaction(repeated(command(&["COMMAND", "DOCS"]), 20_000)),
            ),
            (
                Port::Redis,
                transaction(repeated(command(&["GET", MEDIUM_KEYS[0]]), 250)),
            ),
            (
                Port::Redis,
                repeated(command(&["MGET", LARGE_KEYS[0], LARGE_KEYS[1]]), 10),
            ),
            (
                Port::Redis,
                repeated(
                    command(&["SCAN", "0", "COUNT", "10000", "MATCH", &pattern]),
                    10,
                ),
            ),
            (Port::Http, refused("POST /health")),
            (Port::Http, refused("GET /metrics")),
        ];
        let connections = |port| match port {
            Port::Wire => 2,
            Port::Http => 100,
            Port::Redis => 30,
        };
        attacks
            .map(|(port, messages)| Attack {
                connections: connections(port),
                ..self.attack(port, messages, 300)
            })
            .into()
    }
}
