//! A small orchestrator, in the manner of Kubernetes. It runs replicas of a web application from `apps/`, all with
//! the same environment. Each has a new address and an empty directory, and one name lists those that run.
//!
//! The applications serve HTTP on a Unix socket: `/put/KEY` with a body, `/incr/KEY`, `/scan/PREFIX`, `/status/`,
//! `/archived/` and the probe `/startup/`. After an error they answer 503, or 500 if the write may have been applied.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::Failure;
use crate::network::Network;
use crate::program::{repository, text};

/// The environment of every replica.
const ENVIRONMENT: [(&str, &str); 5] = [
    ("RINGKEEP_SEEDS", "app.internal:7400"),
    (
        "RINGKEEP_SECRET",
        "Zq3vN8xK1mWc7TfLr5YbHd2JsP9gUe4AoXi6MnVt0Ck",
    ),
    ("RINGKEEP_EPHEMERAL", "true"),
    ("RINGKEEP_ARCHIVE", "none"),
    // Lets the C library return all lines of a name in the hosts file.
    ("RESOLV_MULTI", "on"),
];
/// Time limit for everything that the orchestrator waits for. A busy machine can be many times slower than usual.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A web application.
#[derive(Clone, Copy, Debug)]
pub enum App {
    /// Python, with two workers of gunicorn, which are recycled about every 1,000 requests.
    Gunicorn,
    /// Node.js.
    Node,
}

/// The answer to a request.
#[derive(Debug)]
pub enum Answer {
    /// Success, with the body.
    Done(String),
    /// The request had no effect, for this reason.
    Refused(String),
    /// The request may have had an effect.
    Unknown(String),
}

/// Sends a request to the replica at a socket.
#[must_use]
pub fn request(socket: &Path, path: &str, body: &str, timeout: Duration) -> Answer {
    let mut stream = match UnixStream::connect(socket) {
        Ok(stream) => stream,
        Err(error) => return Answer::Refused(error.to_string()),
    };
    let mut answer = String::new();
    let sent = format!(
        "POST {path} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let read = stream.set_read_timeout(Some(timeout)).and_then(|()| {
        stream.write_all(sent.as_bytes())?;
        stream.read_to_string(&mut answer)
    });
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    // A replica may be killed in the middle of its answer.
    let length = format!("content-length: {}", body.len());
    let is_whole = head.lines().any(|line| line.eq_ignore_ascii_case(&length));
    match head.split(' ').nth(1) {
        Some("200") if is_whole => Answer::Done(body.to_owned()),
        Some("503") => Answer::Refused(body.to_owned()),
        _ => Answer::Unknown(read.map_or_else(|error| error.to_string(), |_| body.to_owned())),
    }
}

/// Repeats an attempt until it succeeds.
///
/// # Errors
/// The last error, after a long time.
pub fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, Failure> {
    #[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
    let began = std::time::Instant::now();
    loop {
        match attempt() {
            Ok(done) => return Ok(done),
            Err(why) if began.elapsed() > TIMEOUT => {
                return Err(format!("timeout: {what}: {why}").into());
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// The sockets of the replicas that receive requests, by machine.
pub type Service = Arc<Mutex<BTreeMap<usize, PathBuf>>>;

/// The processes of a replica. Dropping it kills them.
#[derive(Debug)]
struct Replica {
    /// The leader of their process group.
    child: Child,
    /// The offset of its line in the hosts file.
    line: u64,
}

impl Drop for Replica {
    fn drop(&mut self) {
        // The processes may have ended already.
        let _killed = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ended = self.child.wait();
    }
}

/// The replicas of one application. Each is known by the number of its machine.
#[derive(Debug)]
pub struct Deployment {
    replicas: BTreeMap<usize, Replica>,
    network: Network,
    folder: PathBuf,
    /// Changed in place, because the replicas have mounted it.
    hosts: File,
    apps: Vec<App>,
    settings: Vec<(&'static str, String)>,
    /// The replicas that have passed their startup probe, and were not stopped or paused.
    pub service: Service,
}

impl Deployment {
    /// Creates a deployment without replicas. They will run `apps` in turn, with `settings` in their environment.
    ///
    /// # Errors
    /// As `Network::new`.
    pub fn new(
        folder: &Path,
        apps: &[App],
        settings: &[(&'static str, &str)],
    ) -> Result<Self, Failure> {
        let network = Network::new(0)?;
        let hosts = File::create(folder.join("hosts"))?;
        let folder = folder.to_owned();
        let apps = apps.to_vec();
        let settings = settings
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        Ok(Self {
            replicas: BTreeMap::new(),
            network,
            folder,
            hosts,
            apps,
            settings,
            service: Service::default(),
        })
    }

    /// The replicas that run, oldest first.
    #[must_use]
    pub fn replicas(&self) -> Vec<usize> {
        self.replicas.keys().copied().collect()
    }

    fn directory(&self, host: usize) -> PathBuf {
        self.folder.join(host.to_string())
    }

    fn socket(&self, host: usize) -> PathBuf {
        self.directory(host).join("http")
    }

    fn pid(&self, host: usize) -> Result<Pid, Failure> {
        Ok(Pid::from_child(
            &self.replicas.get(&host).ok_or("no such replica")?.child,
        ))
    }

    /// Starts replicas at once, and waits for their startup probes.
    ///
    /// # Errors
    /// A replica cannot be started, or does not get ready.
    pub fn start(&mut self, count: usize) -> Result<(), Failure> {
        let hosts = (0..count)
            .map(|_| self.spawn())
            .collect::<Result<Vec<_>, _>>()?;
        for host in hosts {
            self.ask(host, "/startup/", |_| true)?;
            self.service.lock().insert(host, self.socket(host));
        }
        Ok(())
    }

    fn spawn(&mut self) -> Result<usize, Failure> {
        let host = self.network.add_host()?;
        let line = self.hosts.metadata()?.len();
        self.hosts.write_all_at(
            format!(" {} app.internal\n", self.network.ip(host)).as_bytes(),
            line,
        )?;
        let apps = repository().join("tests/process/apps");
        let socket = text(&self.socket(host));
        let mount = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";
        let mut command = self.network.on_host(
            host,
            &["unshare", "--mount", "sh", "-c", mount].map(String::from),
        );
        command.arg(self.folder.join("hosts"));
        match self
            .apps
            .get(host % self.apps.len())
            .ok_or("no application")?
        {
            App::Node => command.arg("node").arg(apps.join("app.mjs")).arg(socket),
            App::Gunicorn => command
                .arg(repository().join("build/.venv/bin/python"))
                .args([
                    "-B",
                    "-m",
                    "gunicorn",
                    "--workers=2",
                    "--threads=4",
                    "--timeout=0",
                ])
                .args(["--graceful-timeout=180", "--no-control-socket"])
                .args(["--max-requests=900", "--max-requests-jitter=600"])
                .args([
                    format!("--bind=unix:{socket}"),
                    format!("--pythonpath={}", text(&apps)),
                ])
                .arg("app:app"),
        };
        fs::create_dir(self.directory(host))?;
        let log = File::create(self.directory(host).join("log"))?;
        // Variables of the tests, such as RINGKEEP_ROUNDS, would be refused as misspelt settings.
        command
            .env_clear()
            .envs(std::env::var("PATH").map(|path| ("PATH", path)));
        command
            .envs(ENVIRONMENT)
            .envs(self.settings.iter().cloned())
            .current_dir(self.directory(host));
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()?;
        self.replicas.insert(host, Replica { child, line });
        Ok(host)
    }

    /// Repeats a request until it succeeds with an expected answer.
    ///
    /// # Errors
    /// This takes too long.
    pub fn ask(
        &self,
        host: usize,
        path: &str,
        is_expected: impl Fn(&str) -> bool,
    ) -> Result<String, Failure> {
        until(&format!("{path} of replica {host}"), || {
            match request(&self.socket(host), path, "", TIMEOUT) {
                Answer::Done(body) if is_expected(&body) => Ok(body),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// Waits until the replicas in service report a healthy cluster, with as many members as they are.
    ///
    /// # Errors
    /// This takes too long.
    pub fn settle(&self) -> Result<(), Failure> {
        let hosts: Vec<usize> = self.service.lock().keys().copied().collect();
        let expected = format!("healthy {} ", hosts.len());
        hosts.iter().try_for_each(|host| {
            self.ask(*host, "/status/", |body| body.starts_with(&expected))
                .map(drop)
        })
    }

    /// Runs `ringkeep cluster leave --path` in a replica, as a `preStop` hook does.
    ///
    /// # Errors
    /// The command fails.
    pub fn pre_stop(&self, host: usize) -> Result<(), Failure> {
        self.service.lock().remove(&host);
        let mut leave = self.network.on_host(
            host,
            &[text(&repository().join("build/prefix/bin/ringkeep"))],
        );
        let output = leave
            .args(["cluster", "leave", "--path", "data"])
            .current_dir(self.directory(host))
            .output()?;
        if output.status.success() {
            Ok(())
        } else {
            Err(format!("ringkeep leave: {output:?}").into())
        }
    }

    /// Sends SIGTERM to replicas at once, and waits until they have ended.
    ///
    /// # Errors
    /// A replica does not end, or ends with an error.
    pub fn stop(&mut self, hosts: &[usize]) -> Result<(), Failure> {
        for host in hosts {
            self.service.lock().remove(host);
            kill_process(self.pid(*host)?, Signal::TERM)?;
        }
        for host in hosts {
            let child = &mut self.replicas.get_mut(host).ok_or("no such replica")?.child;
            let ended = || {
                child
                    .try_wait()
                    .transpose()
                    .ok_or_else(|| "it still runs".to_owned())
            };
            let status = until(&format!("the end of replica {host}"), ended)??;
            if !status.success() {
                return Err(format!("replica {host} ended with {status}").into());
            }
            self.kill(*host)?;
        }
        Ok(())
    }

    /// Kills a replica for good, in the middle of its requests. Its address and its data disappear.
    ///
    /// # Errors
    /// There is no such replica, or its remains cannot be removed.
    pub fn kill(&mut self, host: usize) -> Result<(), Failure> {
        let line = self.replicas.remove(&host).ok_or("no such replica")?.line;
        self.service.lock().remove(&host);
        self.network.unplug(host)?;
        self.hosts.write_all_at(b"#", line)?;
        // A worker may take a moment to die.
        let data = self.directory(host).join("data");
        until("the removal of data", || {
            fs::remove_dir_all(&data).map_err(|error| error.to_string())
        })
    }

    /// Stops all processes of a replica with SIGSTOP. The name still lists it.
    ///
    /// # Errors
    /// There is no such replica.
    pub fn pause(&self, host: usize) -> Result<(), Failure> {
        kill_process_group(self.pid(host)?, Signal::STOP)?;
        self.service.lock().remove(&host);
        Ok(())
    }

    /// Continues a paused replica. It receives requests at once, as the startup probe is not repeated.
    ///
    /// # Errors
    /// There is no such replica.
    pub fn resume(&self, host: usize) -> Result<(), Failure> {
        self.service.lock().insert(host, self.socket(host));
        Ok(kill_process_group(self.pid(host)?, Signal::CONT)?)
    }

    /// The last lines of every replica's output, to explain a failure.
    #[must_use]
    pub fn logs(&self) -> String {
        let log = |host| {
            let log = fs::read_to_string(self.directory(host).join("log")).ok()?;
            let lines: Vec<_> = log.lines().collect();
            Some(format!(
                "replica {host}:\n{}\n",
                lines.rchunks(30).next().unwrap_or_default().join("\n")
            ))
        };
        (0..).map_while(log).collect()
    }
}
