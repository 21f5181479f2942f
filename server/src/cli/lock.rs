//! `ringkeep lock`: runs a command while it holds a lock, like flock(1) for a whole cluster. The command gets
//! the lock's fence in its environment. If the lock is lost or this program is killed, a watchdog ends the
//! command.

use std::ffi::{OsStr, OsString};
use std::io;
use std::process::{self, ExitStatus};
use std::time::Duration;

use clap::Args;
use ringkeep::{Client, Env, Error, ErrorKind};
use ringkeep_platform::child::{self, Supervisor};
use tokio::runtime::Builder;

use super::options::ClientOptions;
use super::outcome::{Failure, Outcome};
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
    /// How many may hold the lock at once. This process gets in while fewer than this number do.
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

fn exit_code(status: ExitStatus) -> u8 {
    let code = child::exit_code(status);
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
            .strong()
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
        // `check` fails while a tenth of the ttl is left. The next check and SIGKILL both fit into this time.
        let interval = self.ttl / 40;
        let grace = GRACE_MAX.min(self.ttl / 20);
        let mut supervisor =
            Supervisor::new(grace).map_err(|error| Error::io("cannot start a watchdog", error))?;
        let mut child = supervisor
            .spawn(&mut command)
            .map_err(|error| self.cannot_run(program, error))?;
        supervisor
            .watch(&child)
            .map_err(|error| Error::io("the watchdog has ended", error))?;
        let mut lost = false;
        loop {
            let ended = child.try_wait()?;
            if !lost && lock.check().is_err() {
                lost = true;
                // First, because the message may block.
                supervisor.terminate(&mut child)?;
                self.tell_loss();
            }
            match ended {
                // The command's own children end, too.
                Some(_) if lost => return Ok(None),
                Some(status) => {
                    supervisor.dismiss()?;
                    return Ok(Some(status));
                }
                None if lost => supervisor.terminate(&mut child)?,
                None => {}
            }
            tokio::select! {
                biased;
                () = supervisor.wait(&child) => {}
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
