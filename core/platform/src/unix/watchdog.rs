//! Ends the command of `ringkeep lock` when its lock ends: first with SIGTERM, then with SIGKILL. This must
//! also happen if the program is killed. So a separate process does it, as soon as its input closes.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Pid;

/// A shell runs the watchdog, because this program may be part of Python or Node.js, and then cannot start
/// itself. Only Linux lists the children of a process. They matter if they are not in the command's group.
///
/// `$1` is the length of a step in seconds. `$2` is the command's group as `-ID`, or empty. The script reads the
/// command's pid, and those of its descendants until its input closes. Then it sends SIGTERM, and SIGKILL if anything outlasts all steps.
const SCRIPT: &str = r#"
trap '' HUP INT QUIT TERM
others=
read -r pid
while read -r more; do others="$others $more"; done
groups=${2:+$2 ${pid:+-$pid}}
tree() {
  echo "$1"
  for list in /proc/"$1"/task/*/children; do
    children=
    read -r children <"$list"
    for child in $children; do tree "$child"; done
  done
}
runs() {
  for process in $all; do kill -s 0 -- "$process" && return; done
  return 1
}
known=$(for process in $pid $others; do tree "$process"; done)
all="$groups $known"
kill -s TERM -- ${groups:-$known}
kill -s CONT -- $all
for step in 1 2 3 4 5; do
  runs || exit
  sleep "$1"
done
kill -s KILL -- $groups $(for process in $known; do tree "$process"; done)
"#;
/// The number of steps in which the script waits for the command. It must match the loop in `SCRIPT`.
const STEPS: u32 = 5;

/// The process that ends a command. Dropping this ends the command, too, and waits for that.
pub(super) struct Watchdog {
    shell: Child,
    /// The process group of the command, unless it stays in that of this program.
    group: Option<Pid>,
    /// The first member of this group. It ends when the command has joined.
    founder: Option<Child>,
}

/// Starts a script in a new process group.
fn shell(script: &str, arguments: &[String]) -> io::Result<Child> {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", script, "ringkeep-watchdog"])
        .args(arguments);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
}

impl Watchdog {
    /// Starts the watchdog. `grace` is the time between SIGTERM and SIGKILL.
    ///
    /// The command's group exists before the command. So the watchdog knows it even if this program is killed at
    /// the moment at which the command starts.
    pub(super) fn start(grace: Duration, foreground: bool) -> io::Result<Self> {
        let founder = if foreground {
            None
        } else {
            Some(shell("read -r end", &[])?)
        };
        let step = format!("{:.3}", (grace / STEPS).as_secs_f64());
        let group = founder
            .as_ref()
            .map(|founder| format!("-{}", founder.id()))
            .unwrap_or_default();
        Ok(Self {
            shell: shell(SCRIPT, &[step, group])?,
            group: founder.as_ref().map(Pid::from_child),
            founder,
        })
    }

    /// The process group in which the command must start.
    pub(super) fn group(&self) -> Option<Pid> {
        self.group
    }

    /// Names the command once it has started, or later one of its descendants.
    pub(super) fn watch(&mut self, pid: u32) -> io::Result<()> {
        if let Some(input) = &mut self.shell.stdin {
            input.write_all(format!("{pid}\n").as_bytes())?;
        }
        if let Some(mut founder) = self.founder.take() {
            founder.wait()?;
        }
        Ok(())
    }

    /// Begins to end the command.
    pub(super) fn trigger(&mut self) {
        drop(self.shell.stdin.take());
    }

    /// Whether the watchdog has done its work, or was killed.
    pub(super) fn has_ended(&mut self) -> io::Result<bool> {
        Ok(self.shell.try_wait()?.is_some())
    }

    /// Stops watching a command that has ended by itself.
    pub(super) fn dismiss(mut self) -> io::Result<()> {
        self.shell.kill()
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // `wait` closes the input first. It fails only if the process is gone.
        if let Some(founder) = &mut self.founder {
            let _ended = founder.wait();
        }
        let _ended = self.shell.wait();
    }
}
