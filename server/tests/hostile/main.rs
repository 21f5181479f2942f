//! Attacks real nodes with random requests of a reader, on all three ports. No node ends or exceeds
//! `memory_bytes`. Nothing stays behind, and an honest client is served afterwards.
//!
//! The requests come from the tables of commands, routes and messages, so `make test-all` attacks a new one at once.
//! `RINGKEEP_SEED` selects other attacks, and `RINGKEEP_ROUNDS` sets the number of mixed ones.

#![expect(
    clippy::unwrap_used,
    reason = "a test that finds something else than it expects fails"
)]
#![expect(
    clippy::print_stdout,
    reason = "the harness shows the measurements of a failed test"
)]

mod attack;
mod node;
mod requests;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use attack::Attack;
use futures_util::future::join_all;
use node::{Measured, NodeProcess};
use peak_alloc::PeakAlloc;
use requests::{COLLECTIONS, Generator, Group, LARGE_KEYS, MEDIUM_KEYS, Port, SIBLING_KEYS};
use ringkeep::{Bucket, Client, Env};
use ringkeep_base::settings::TlsSettings;
use ringkeep_ring::{BucketSettings, Replicas, Resolver};
use ringkeep_store::remote::ConnectOptions;
use ringkeep_wire::{Limits, TcpTransport, Token, hash};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The smallest setting that leaves room for the largest records.
const MEMORY_BYTES: usize = 128 << 20;

/// Charges that may remain after an attack: those of the honest client.
const LEFT_BYTES_MAX: usize = 3 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

fn runs_all() -> bool {
    std::env::var_os("TEST_ALL").is_some()
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// Nodes with large values in a strong and an eventual bucket, and an honest client with another token.
struct Target {
    env: Env,
    tls: TlsSettings,
    nodes: Vec<NodeProcess>,
    honest: Client,

    _directory: tempfile::TempDir,
}

fn write_secrets(directory: &Path) {
    let made = Command::new(env!("CARGO_BIN_EXE_ringkeep"))
        .args(["tools", "certs"])
        .arg(directory)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    let entry = |role| {
        format!(
            "[{role}]\nsha256 = \"{}\"\nrole = \"{role}\"\n",
            hash(&Token::new(role).unwrap())
        )
    };
    std::fs::write(directory.join("tokens"), entry("reader") + &entry("admin")).unwrap();
}

/// Counts the large values in a scan. A busy machine may need several attempts.
async fn large_values(bucket: &Bucket) -> usize {
    let count = async || {
        let mut scan = bucket.scan(Default::default());
        let mut found = 0;
        while let Some(item) = scan.next().await? {
            found += item
                .entry
                .siblings()
                .iter()
                .filter(|value| value.bytes.len() > 7 << 20)
                .count();
        }
        Ok::<_, ringkeep::Error>(found)
    };
    let deadline = bucket.env().deadline(TIMEOUT);
    loop {
        match count().await {
            Ok(found) => return found,
            Err(error) => assert!(error.retryable() && !deadline.passed(), "{error}"),
        }
    }
}

/// Gives a key its `number`th value. On a slow machine, a large one can make its coordinator seem dead.
async fn put_patiently(bucket: &ringkeep::Bucket, key: &'static str, bytes: usize, number: usize) {
    let deadline = bucket.env().deadline(TIMEOUT);
    while let Err(error) = bucket.put(key, vec![b'7'; bytes]).await {
        assert!(error.retryable() && !deadline.passed(), "{error}");
        let entry = bucket
            .read(key)
            .consistency(ringkeep::Consistency::All)
            .await
            .unwrap();
        if entry.siblings().len() >= number {
            return;
        }
    }
}

impl Target {
    async fn start(size: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        write_secrets(directory.path());
        let mut nodes: Vec<NodeProcess> = Vec::new();
        for number in 0..size {
            nodes.push(NodeProcess::start(directory.path(), number, nodes.first()));
        }
        let tls = TlsSettings {
            ca: Some(directory.path().join("ca.pem")),
            ..TlsSettings::default()
        };
        let uri = format!("ringkeep://{}?timeout=120s", nodes[0].address(Port::Wire));
        let mut options = ConnectOptions::parse(&uri).unwrap();
        (options.tls, options.token) = (tls.clone(), Some(Token::new("admin").unwrap()));
        // Like the nodes, it gives each attempt the time that a busy machine needs.
        let mut settings = ringkeep::Settings::default();
        settings.tuning.connect_ms = Some(60_000);
        settings.timeouts.peer_ms = 60_000;
        let transport = TcpTransport::new(&env, Limits::of(&settings))
            .secured_by(&tls)
            .unwrap();
        let honest = Client::connect_with(
            options,
            settings,
            env.clone(),
            std::sync::Arc::new(transport),
        )
        .await
        .unwrap();
        let eventual = BucketSettings::eventual("eventual", Replicas::Count(3));
        honest
            .create_bucket(BucketSettings {
                resolver: Resolver::Siblings,
                ..eventual
            })
            .await
            .unwrap();
        for key in SIBLING_KEYS {
            // Without a context, the second write becomes a sibling. Together they are the largest record.
            for number in [1, 2] {
                put_patiently(
                    &honest.bucket("eventual"),
                    key,
                    (8 << 20) - (64 << 10),
                    number,
                )
                .await;
            }
        }
        for bucket in [honest.default_bucket(), honest.bucket("eventual")] {
            for (keys, bytes) in [(&LARGE_KEYS[..], 8 << 20), (&MEDIUM_KEYS[..], 60_000)] {
                for key in keys {
                    put_patiently(&bucket, key, bytes, 1).await;
                }
            }
            let long = (0..300).map(|number| (format!("{{a}}{number:04000}"), "v"));
            assert!(bucket.put_many(long).await.iter().all(Result::is_ok));
        }
        // A scan loads all shards. The members' lists leave out large values, but each must appear in its page.
        assert_eq!(
            large_values(&honest.default_bucket()).await,
            LARGE_KEYS.len()
        );
        assert_eq!(
            large_values(&honest.bucket("eventual")).await,
            LARGE_KEYS.len() + 2 * SIBLING_KEYS.len()
        );
        let mut target = Self {
            env,
            tls,
            nodes,
            honest,

            _directory: directory,
        };
        target.settle().await;
        target.nodes.iter_mut().for_each(NodeProcess::compact);
        target.settle().await;
        target
    }

    /// Waits until the memory of all nodes is steady. Flushes and copies must not count as the reader's.
    async fn settle(&mut self) {
        let mut quiet = 0;
        while quiet < 5 {
            self.env.sleep(Duration::from_millis(200)).await;
            let measured = self.measure();
            let is_quiet = measured
                .iter()
                .all(|node| node.peak_bytes < node.bytes + (1 << 20));
            quiet = if is_quiet { quiet + 1 } else { 0 };
        }
    }

    fn measure(&mut self) -> Vec<Measured> {
        self.nodes.iter_mut().map(NodeProcess::measure).collect()
    }

    /// Runs attacks at the same time. Returns the most memory  of any node.
    async fn survive(&mut self, attacks: &[Attack], node: usize) -> usize {
        self.measure();
        let env = &self.env;
        let bucket = self.honest.default_bucket();
        let attacked = join_all(
            attacks
                .iter()
                .map(|attack| attack.run(env, &self.tls, &self.nodes[node])),
        );
        drop(attacked.await);
        assert_eq!(
            bucket.get(MEDIUM_KEYS[0]).await.unwrap().unwrap().len(),
            60_000
        );

        let mut bytes = 0;

        let deadline = env.deadline(TIMEOUT);
        loop {
            let measured = self.measure();
            for node in &measured {
                bytes = bytes.max(node.peak_bytes);
            }
            if measured
                .iter()
                .all(|node| node.charged_bytes <= LEFT_BYTES_MAX)
            {
                return bytes;
            }
            assert!(
                !deadline.passed(),
                "requests outlive their client: {measured:?} after {attacks:#?}"
            );
            self.env.sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Attacks with each entry of the tables alone if `each` is set, then with mixed requests on all ports at once.
async fn attack(size: usize, each: bool) {
    let target = Target::start(size).await;
    let seed = variable("RINGKEEP_SEED", 1);
    let words = attack::subcommands(&target.nodes[0]).await;
    let generator = Generator::new(
        seed,
        target.honest.topology().unwrap(),
        words,
        Group::Strings,
    );
    let mut rounds: Vec<_> = generator
        .known_attacks()
        .into_iter()
        .map(|attack| vec![attack])
        .collect();
    rounds.extend(generator.attacks_on_large_records());
    if each {
        rounds.extend(
            generator
                .attack_with_each(&[Port::Wire, Port::Redis, Port::Http])
                .into_iter()
                .map(|attack| vec![attack]),
        );
    }
    let mixed_rounds = if runs_all() { 4 } else { 1 };
    for _ in 0..variable("RINGKEEP_ROUNDS", mixed_rounds) {
        rounds.push(
            [Port::Wire, Port::Redis, Port::Http]
                .map(|port| generator.mixed_attack(port))
                .into(),
        );
    }
    run(target, &rounds, seed).await;
}

/// Runs rounds of attacks, and checks the memory in each.
async fn run(mut target: Target, rounds: &[Vec<Attack>], seed: u64) {
    let size = target.nodes.len();
    let mut failures = Vec::new();
    for (attacks, round) in rounds.iter().zip(usize::try_from(seed).unwrap()..) {
        let bytes = target.survive(attacks, round % size).await;
        let result = format!(
            "seed {seed}, round {round}: {} MiB during {attacks:#?}",
            bytes >> 20
        );
        println!("{result}");
        if bytes > MEMORY_BYTES {
            failures.push(result);
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn no_reader_takes_a_node_beyond_its_memory() {
    attack(1, runs_all()).await;
}

#[tokio::test]
async fn the_limits_of_a_reader_also_hold_for_collections_scripts_and_channels() {
    let target = Target::start(1).await;
    let seed = variable("RINGKEEP_SEED", 1);
    attack::fill(&target.nodes[0], COLLECTIONS.map(|(.., command)| command)).await;
    let words = attack::subcommands(&target.nodes[0]).await;
    let generator = Generator::new(
        seed,
        target.honest.topology().unwrap(),
        words,
        Group::Collections,
    );
    let attacks = generator
        .attacks_on_collections()
        .into_iter()
        .chain(generator.attack_with_each(&[Port::Redis]));
    run(
        target,
        &attacks.map(|attack| vec![attack]).collect::<Vec<_>>(),
        seed,
    )
    .await;
}

#[tokio::test]
async fn the_limits_of_a_reader_also_hold_on_the_nodes_that_work_for_it() {
    attack(4, false).await;
}
