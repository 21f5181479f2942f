//! Runs a command that must not outlive this process, and passes signals on to it.
//!
//! Like timeout(1), it runs the command in a process group of its own, so that signals also reach the child
//! processes of the command. But only the foreground group of a terminal can read from it. So in the
//! foreground, the command stays in the group of this program, and the terminal sends Ctrl-C to both.

use std::fs::{self, File};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::task::Poll;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpgrp, kill_process, kill_process_group};
use rustix::termios::tcgetpgrp;

use super::listener::Listener;
use super::watchdog::Watchdog;

/// Supervises one command. Dropping this ends the command and its children, and waits for that.
pub struct Supervisor {
    watchdog: Watchdog,
    signals: Signals,
    child_ended: Listener,
    /// Set once the command was told to end: its descendants of that moment, each with the time of its start.
    signalled: Option<Vec<(u32, String)>>,
}

impl Supervisor {
    /// Prepares for a command, so that no signal ends this program alone. `grace` is the time between SIGTERM and
    /// SIGKILL.
    pub fn new(grace: Duration) -> io::Result<Self> {
        // Node.js lets these be closed when a program is executed. A descriptor that is not open stays so.
        for stream in [
            io::stdin().as_fd(),
            io::stdout().as_fd(),
            io::stderr().as_fd(),
        ] {
            let _closed = rustix::io::fcntl_setfd(stream, rustix::io::FdFlags::empty());
        }
        let foreground = is_foreground();
        let signals = Signals::new(foreground)?;
        let child_ended = Listener::new(Signal::CHILD)?;
        let watchdog = Watchdog::start(grace, foreground)
            .map_err(|error| io::Error::new(error.kind(), format!("/bin/sh: {error}")))?;
        Ok(Self {
            watchdog,
            signals,
            child_ended,
            signalled: None,
        })
    }

    /// Starts the command.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        if let Some(group) = self.watchdog.group() {
            command.process_group(group.as_raw_nonzero().get());
        }
        command.spawn()
    }

    /// Names the command once it has started. Kills it if the watchdog has ended.
    pub fn watch(&mut self, child: &Child) -> io::Result<()> {
        let watched = self.watchdog.watch(child.id());
        watched.inspect_err(|_| self.send(Signal::KILL, child))
    }

    /// Returns when the command may have ended, or after passing on a signal.
    pub async fn wait(&mut self, child: &Child) {
        tokio::select! {
            biased;
            () = self.child_ended.received() => {}
            signal = self.signals.next() => self.pass_on(signal, child),
        }
    }

    /// Begins to end the command. Repeat this until it has ended.
    pub fn terminate(&mut self, child: &mut Child) -> io::Result<()> {
        self.watchdog.trigger();
        // Somebody may have killed the watchdog.
        if self.watchdog.has_ended()? && child.try_wait()?.is_none() {
            self.send(Signal::KILL, child);
        }
        Ok(())
    }

    /// Leaves the children of a command alone that has ended by itself. After a signal, they end with it.
    pub fn dismiss(mut self) -> io::Result<()> {
        let Some(signalled) = self.signalled.take() else {
            return self.watchdog.dismiss();
        };
        for (pid, start) in signalled {
            // The command may have gone on for long, and another process may have this id.
            if start_time(pid) == Some(start) {
                let _killed_watchdog = self.watchdog.watch(pid);
            }
        }
        Ok(())
    }

    fn pass_on(&mut self, signal: Signal, child: &Child) {
        if ![Signal::USR1, Signal::USR2].contains(&signal) {
            // Once a shell has ended, nobody can find its children.
            let present = descendants(child.id())
                .into_iter()
                .filter_map(|pid| Some((pid, start_time(pid)?)));
            let signalled = self.signalled.get_or_insert_default();
            signalled.retain(|(pid, _)| start_time(*pid).is_some());
            signalled.extend(present);
            signalled.sort_unstable();
            signalled.dedup();
            // A supervisor may soon kill this program. After other signals, the command may go on for long.
            if signal == Signal::TERM {
                for (pid, _) in signalled {
                    let _killed_watchdog = self.watchdog.watch(*pid);
                }
            }
        }
        self.send(signal, child);
    }

    fn send(&self, signal: Signal, child: &Child) {
        send(signal, Pid::from_child(child), self.watchdog.group());
    }
}

/// The exit code of a command as shells report it: 128 plus the signal's number if a signal has ended it.
#[must_use]
pub fn exit_code(status: ExitStatus) -> Option<i32> {
    status.code().or_else(|| Some(128 + status.signal()?))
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

fn start_time(pid: u32) -> Option<String> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, after_name) = stat.rsplit_once(')')?;
    after_name.split_whitespace().nth(19).map(str::to_owned)
}

/// Only Linux lists them.
fn descendants(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let mut found = Vec::new();
    for thread in threads {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace().flat_map(str::parse) {
            found.push(child);
            found.extend(descendants(child));
        }
    }
    found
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
struct Signals(Vec<(Listener, Option<Signal>)>);

impl Signals {
    fn new(foreground: bool) -> io::Result<Self> {
        // A terminal sends the signals of Ctrl-C and Ctrl-\ to its whole foreground. The command must not get
        // them twice.
        let typed = |signal| (!foreground).then_some(signal);
        let signals = [
            (Signal::TERM, Some(Signal::TERM)),
            (Signal::HUP, Some(Signal::HUP)),
            (Signal::USR1, Some(Signal::USR1)),
            (Signal::USR2, Some(Signal::USR2)),
            (Signal::INT, typed(Signal::INT)),
            (Signal::QUIT, typed(Signal::QUIT)),
        ];
        // Signals that are ignored stay so, as under `nohup`. The command inherits that.
        let ignored = ignored();
        let mut listeners = Vec::new();
        for (signal, passed) in signals {
            let bit = 1_u64 << (signal.as_raw() - 1);
            if ignored & bit == 0 {
                listeners.push((Listener::new(signal)?, passed));
            }
        }
        Ok(Self(listeners))
    }

    /// Waits for a signal that the command must get.
    async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (listener, passed) in &mut self.0 {
                while listener.poll_received(context).is_ready() {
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
