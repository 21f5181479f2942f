//! Tests the Redis gateway with real clients: redis-cli, redis-benchmark and redis-py (`clients/test_*.py`),
//! and ioredis (`clients/*.test.js`). If a redis-server is installed, its replies are compared with those of
//! the gateway.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::serving::{PROGRAM, Serving, command};

/// Runs the tests of redis-py itself.
const OWN_SUITE: &str = "server/clients/test_own_suite.py";

fn top() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn pytest() -> Command {
    let mut pytest = Command::new(top().join("build/.venv/bin/python"));
    pytest
        .args(["-m", "pytest", "-q", "-rs", "-p", "no:cacheprovider"])
        .current_dir(top());
    pytest
}

/// A redis-server on a free port; `None` if it is not installed.
struct Redis(Child, u16);

impl Redis {
    fn start() -> Option<Self> {
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let mut command = Command::new("redis-server");
        // `SORT` follows the locale.
        command.env("LC_ALL", "C");
        command.args([
            "--save",
            "",
            "--bind",
            "127.0.0.1",
            "--port",
            &port.to_string(),
        ]);
        Some(Self(command.stdout(Stdio::null()).spawn().ok()?, port))
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // Fails if the process has already ended.
        let _killed = self.0.kill();
        let _ended = self.0.wait();
    }
}

#[test]
#[ignore = "needs redis-cli, redis-benchmark and redis-py"]
fn redis_py_redis_cli_and_redis_benchmark_work_unchanged() {
    let serving = Serving::start(&["--create"]);
    let redis = Redis::start();
    let mut pytest = pytest();
    pytest
        .args(["server/clients", "--ignore", OWN_SUITE])
        .env("GATEWAY", &serving.redis);
    if let Some(Redis(_, port)) = &redis {
        pytest.env("REDIS", format!("127.0.0.1:{port}"));
    }
    assert!(pytest.status().unwrap().success());
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_passes_its_own_suite() {
    let serving = Serving::start(&["--create"]);
    assert!(
        pytest()
            .arg(OWN_SUITE)
            .env("GATEWAY", &serving.redis)
            .status()
            .unwrap()
            .success()
    );
}

#[test]
#[ignore = "needs redis-py, Django and limits"]
fn programs_for_redis_survive_the_loss_of_their_leader() {
    let samples = ["-k", "sample", "server/programs/test_programs.py"];
    assert!(
        pytest()
            .args(samples)
            .env("PROGRAM", PROGRAM)
            .status()
            .unwrap()
            .success()
    );
}

#[test]
#[ignore = "needs redis-cli, redis-benchmark and redis-py"]
fn a_ring_is_a_cluster_to_ioredis_and_redis_benchmark() {
    let first = Serving::start(&["--create"]);
    let second = Serving::start(&["--seeds", &first.address]);
    first.until_healthy(2);
    let mut node = Command::new("node");
    node.args(["--test", "server/clients/ioredis.test.js"])
        .current_dir(top());
    node.env("GATEWAY", &first.redis)
        .env("OTHER_GATEWAY", &second.redis);
    assert!(node.status().unwrap().success());
    let (host, port) = first.redis.rsplit_once(':').unwrap();
    let mut benchmark = Command::new("redis-benchmark");
    benchmark.args([
        "-h",
        host,
        "-p",
        port,
        "--cluster",
        "-n",
        "2000",
        "-t",
        "set,get",
        "-q",
    ]);
    assert!(benchmark.status().unwrap().success());
}

#[test]
#[ignore = "needs redis-cli, redis-benchmark and redis-py"]
fn redis_cli_speaks_tls_and_does_what_its_certificate_allows() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    assert!(
        command(&["tools", "certs", folder.path().to_str().unwrap()])
            .stdout(Stdio::null())
            .status()
            .unwrap()
            .success()
    );
    let settings = [("ca", "ca"), ("cert", "member"), ("key", "member.key")];
    let settings =
        settings.map(|(name, file)| format!("tls.{name}={}", path(&format!("{file}.pem"))));
    let mut serve = vec!["--create", "--set", "redis.tls=true"];
    settings
        .iter()
        .for_each(|setting| serve.extend(["--set", setting]));
    let serving = Serving::start(&serve);
    let (host, port) = serving.redis.rsplit_once(':').unwrap();
    let ask = |role: &str, words: &[&str]| {
        let mut client = Command::new("redis-cli");
        client.args(["-h", host, "-p", port, "--tls", "--cacert", &path("ca.pem")]);
        client.args([
            "--cert",
            &path(&format!("{role}.pem")),
            "--key",
            &path(&format!("{role}.key.pem")),
        ]);
        let output = client.args(words).output().unwrap().stdout;
        String::from_utf8(output).unwrap().trim().to_owned()
    };
    assert_eq!(ask("writer", &["set", "k", "v"]), "OK");
    assert_eq!(ask("reader", &["get", "k"]), "v");
    assert!(ask("reader", &["set", "k", "w"]).starts_with("NOPERM"));
    // A certificate that the authority has signed, but without a name that grants a role.
    let named = |file: &str| path(file);
    let nameless = "openssl req -newkey rsa:2048 -nodes -subj /CN=nobody -keyout $1 -out $1.csr 2>/dev/null && \
                    echo basicConstraints=CA:FALSE | openssl x509 -req -extfile /dev/stdin -in $1.csr -CA $2 -CAkey $3 -out $4 -days 1 2>/dev/null";
    let made = Command::new("sh")
        .args([
            "-c",
            nameless,
            "sh",
            &named("nobody.key.pem"),
            &named("ca.pem"),
            &named("ca.key.pem"),
        ])
        .arg(named("nobody.pem"))
        .status();
    assert!(made.unwrap().success());
    assert!(ask("nobody", &["set", "k", "w"]).starts_with("NOAUTH"));
    let clear = Command::new("redis-cli")
        .args(["-h", host, "-p", port, "get", "k"])
        .output()
        .unwrap();
    assert!(
        !String::from_utf8(clear.stdout).unwrap().contains('v'),
        "the gateway answered without TLS"
    );
    // A client that starts a TLS handshake and stalls is disconnected.
    let mut stalled = TcpStream::connect(&serving.redis).unwrap();
    stalled.write_all(&[22, 3, 1, 2, 0]).unwrap();
    stalled
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let ended = stalled.read(&mut [0]);
    assert!(
        !matches!(&ended, Err(error) if error.kind() == ErrorKind::WouldBlock),
        "{ended:?}"
    );
}
