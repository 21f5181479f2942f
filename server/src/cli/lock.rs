//! `ringkeep lock`: runs a command while it holds a lock, like flock(1) for a whole cluster. The command gets
//! the lock's fence in its environment. If the lock is lost or this program is killed, a watchdog ends the
//! command.
//!
//! Like timeout(1), it runs the command in a process group of its own, so that signals also reach the child
//! processes of the command. But only the foreground group of a terminal can read from it. So in the
//! foreground, the command stays in the group of this program, and the terminal sends Ctrl-C to both.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{self, ExitStatus};
use std::task::Poll;
use std::time::Duration;

use clap::Args;
use ringkeep::{Client, Env, Error, ErrorKind};
use rustix::process::{Pid, Signal, getpgrp, kill_process, kill_process_group};
use rustix::termios::tcgetpgrp;
use tokio::runtime::Builder;
use tokio::signal::unix::{self, SignalKind, signal};

use super::arguments::ClientOptions;
use super::outcome::{Failure, Outcome};
use super::watchdog::Watchdog;
use super::{connect, duration};

/// Environment variable with the lock's fence.
const FENCE: &str = "RINGKEEP_FENCE";
/// Exit codes besides that of the command. `FAILED`: the lock was lost, or the cluster cannot be reached.
const FAILED: u8 = 3;
const HELD: u8 = 4;
/// Exit codes of shells for a command that cannot be executed or does not exist.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
/// The pause between attempts to connect.
const CONNECT_PAUSE: Duration = Duration::from_millis(200);
/// The longest time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub(super) struct Lock {
    /// Name of the lock. It is a key in the bucket.
    pub(super) name: String,
    /// Command to run, with its arguments. RINGKEEP_FENCE in its environment is greater for every later holder.
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
    /// How long the lock outlives this program if it is killed, such as 10s. At least 100ms.
    #[arg(long, value_parser = duration::parse, value_name = "TIME", default_value = "10s")]
    pub(super) ttl: Duration,
    /// How long to wait while another process holds the lock; 0 fails at once. The default is that of --ttl.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    pub(super) wait: Option<Duration>,
    /// How many may hold the lock at once. All must give the same number.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub(super) permits: u32,
    /// Name of a strong bucket.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

pub(super) fn run(wanted: &Lock) -> Outcome {
    Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let client = wanted
                .connect()
                .await
                .map_err(|error| wanted.failed(error))?;
            let lock = wanted.acquire(&client).await?;
            let ended = wanted.run_command(&lock, client.env()).await;
            if let Ok(None) = ended {
                // Nothing is left to release.
                return Err(Failure::Reported(FAILED));
            }
            match lock.release().await {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::ConditionFailed => {
                    wanted.tell_loss();
                    return Err(Failure::Reported(FAILED));
                }
                // The command has done its work, and the lock expires by itself.
                Err(error) => Failure::Store(error).tell(wanted.client.json),
            }
            match ended?.map_or(0, exit_code) {
                0 => Ok(()),
                code => Err(Failure::Reported(code)),
            }
        })
}

/// Returns the exit code of a command as shells do: 128 plus the signal's number if a signal has ended it.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok())
        .unwrap_or(u8::MAX)
}

impl Lock {
    /// Connects to the cluster. With `--wait`, an outage may last that long.
    async fn connect(&self) -> Result<Client, Error> {
        let env = Env::system(tokio::runtime::Handle::current())?;
        let waiting = env.deadline(self.wait.unwrap_or_default());
        loop {
            match connect(&self.client).await {
                Err(error) if error.retryable() && !waiting.passed() => {
                    env.sleep(CONNECT_PAUSE).await;
                }
                connected => return connected,
            }
        }
    }

    async fn acquire(&self, client: &Client) -> Result<ringkeep::Lock, Failure> {
        let lock = client
            .bucket(&self.bucket)
            .lock(self.name.clone())
            .ttl(self.ttl)
            .permits(self.permits);
        lock.wait(self.wait.unwrap_or(self.ttl))
            .await
            .map_err(|error| {
                if error.kind() != ErrorKind::ConditionFailed {
                    return self.failed(error);
                }
                self.tell(format!(
                    "another process holds the lock {:?}: try again, or use --wait",
                    self.name
                ));
                Failure::Reported(HELD)
            })
    }

    /// Runs the command until it ends, and passes signals on. If the lock is lost, ends the command and returns
    /// `None`.
    async fn run_command(
        &self,
        lock: &ringkeep::Lock,
        env: &Env,
    ) -> Result<Option<ExitStatus>, Failure> {
        let (program, arguments) = self
            .command
            .split_first()
            .ok_or_else(|| Error::invalid("give a command to run"))?;
        let mut command = process::Command::new(program);
        command.args(arguments).env(FENCE, lock.fence().to_string());
        // Node.js lets these be closed when a program is executed. A descriptor that is not open stays so.
        for stream in [
            io::stdin().as_fd(),
            io::stdout().as_fd(),
            io::stderr().as_fd(),
        ] {
            let _closed = rustix::io::fcntl_setfd(stream, rustix::io::FdFlags::empty());
        }
        let foreground = is_foreground();
        // Before the command starts, so that no signal ends this program alone.
        let mut signals = Signals::new(foreground)?;
        let mut child_ended = signal(SignalKind::child())?;
        // `check` fails while a tenth of the ttl is left. The next check and SIGKILL both fit into this time.
        let interval = self.ttl / 40;
        let grace = GRACE_MAX.min(self.ttl / 20);
        let mut watchdog = Watchdog::start(grace, foreground)
            .map_err(|error| Error::io("cannot start a watchdog with /bin/sh", error))?;
        let group = watchdog.group();
        if let Some(group) = group {
            command.process_group(group.as_raw_nonzero().get());
        }
        let mut child = command
            .spawn()
            .map_err(|error| self.cannot_run(program, error))?;
        let pid = Pid::from_child(&child);
        if let Err(error) = watchdog.watch(child.id()) {
            send(Signal::KILL, pid, group);
            return Err(Error::io("the watchdog has ended", error).into());
        }
        let mut lost = false;
        loop {
            let ended = child.try_wait()?;
            if !lost && lock.check().is_err() {
                lost = true;
                watchdog.trigger();
                self.tell_loss();
            }
            match ended {
                // Dropping the watchdog waits until the command's own children have ended, too.
                Some(_) if lost => return Ok(None),
                Some(status) => {
                    watchdog.dismiss()?;
                    return Ok(Some(status));
                }
                // Somebody may have killed the watchdog.
                None if lost && watchdog.has_ended()? => send(Signal::KILL, pid, group),
                None => {}
            }
            tokio::select! {
                biased;
                _ = child_ended.recv() => {}
                signal = signals.next() => send(signal, pid, group),
                () = env.sleep(interval) => {}
            }
        }
    }

    /// Reports an error of the store. Its exit code is never that of a lock that another process holds.
    fn failed(&self, error: Error) -> Failure {
        let failure = Failure::Store(error);
        if failure.exit_code() != HELD {
            return failure;
        }
        failure.tell(self.client.json);
        Failure::Reported(FAILED)
    }

    fn cannot_run(&self, program: &OsStr, error: io::Error) -> Failure {
        let code = if error.kind() == io::ErrorKind::NotFound {
            NOT_FOUND
        } else {
            NOT_EXECUTABLE
        };
        let error = Error::io(format_args!("cannot run {}", program.display()), error);
        Failure::Store(error).tell(self.client.json);
        Failure::Reported(code)
    }

    fn tell_loss(&self) {
        self.tell(format!(
            "the lock {:?} was lost while the command was running: check whether the command has finished, \
            and raise --ttl",
            self.name
        ));
    }

    fn tell(&self, text: String) {
        Failure::Store(Error::new(ErrorKind::ConditionFailed, text)).tell(self.client.json);
    }
}

/// Sends a signal to a command, and to its process group if it has one. This fails only if they have ended, or
/// run as another user.
fn send(signal: Signal, pid: Pid, group: Option<Pid>) {
    let Some(group) = group else {
        let _sent = kill_process(pid, signal);
        return;
    };
    // The command may have founded another group, as timeout(1) does.
    for group in [group, pid] {
        // A stopped process handles the signal once it continues.
        let _sent = kill_process_group(group, signal)
            .and_then(|()| kill_process_group(group, Signal::CONT));
    }
}

/// Whether this program runs in the foreground of a terminal, wherever its standard input comes from.
fn is_foreground() -> bool {
    let terminal = File::open("/dev/tty");
    terminal.is_ok_and(|terminal| tcgetpgrp(terminal).is_ok_and(|group| group == getpgrp()))
}

/// Returns the signals that this process ignores. Bit 0 stands for signal 1.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let signals = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    signals
        .and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok())
        .unwrap_or_default()
}

/// The signals that this program passes on to the command.
/// Each listener has the signal to pass on, or `None` if it only keeps its signal from ending this program.
struct Signals(Vec<(unix::Signal, Option<Signal>)>);

impl Signals {
    fn new(foreground: bool) -> io::Result<Self> {
        // A terminal sends the signals of Ctrl-C and Ctrl-\ to its whole foreground. The command must not get
        // them twice.
        let typed = |signal| (!foreground).then_some(signal);
        let kinds = [
            (SignalKind::terminate(), Some(Signal::TERM)),
            (SignalKind::hangup(), Some(Signal::HUP)),
            (SignalKind::user_defined1(), Some(Signal::USR1)),
            (SignalKind::user_defined2(), Some(Signal::USR2)),
            (SignalKind::interrupt(), typed(Signal::INT)),
            (SignalKind::quit(), typed(Signal::QUIT)),
        ];
        // Signals that are ignored stay so, as under `nohup`. The command inherits that.
        let ignored = ignored();
        let mut listeners = Vec::new();
        for (kind, passed) in kinds {
            let bit = 1_u64 << (kind.as_raw_value() - 1);
            if ignored & bit == 0 {
                listeners.push((signal(kind)?, passed));
            }
        }
        Ok(Self(listeners))
    }

    /// Waits for a signal that the command must get.
    async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (listener, passed) in &mut self.0 {
                while let Poll::Ready(Some(())) = listener.poll_recv(context) {
                    if let Some(signal) = passed {
                        return Poll::Ready(*signal);
                    }
                }
            }
            Poll::Pending
        })
        .await
    }
}
