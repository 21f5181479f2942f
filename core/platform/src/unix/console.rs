//! The surroundings of the program `ringkeep`: requests to stop, the terminal, and its arguments.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;

use rustix::process::Signal;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

use super::listener::Listener;

/// The signals that stop a service: SIGTERM and SIGINT.
#[derive(Debug)]
pub struct StopSignals {
    terminate: Listener,
    interrupt: Listener,
}

impl StopSignals {
    /// Begins to handle the signals.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: Listener::new(Signal::TERM)?,
            interrupt: Listener::new(Signal::INT)?,
        })
    }

    /// Waits for the next one.
    pub async fn received(&mut self) {
        tokio::select! {
            biased;
            () = self.terminate.received() => {}
            () = self.interrupt.received() => {}
        }
    }
}

/// Waits for Ctrl-C. From its first poll on, that no longer ends the process.
pub async fn interrupted() -> io::Result<()> {
    Listener::new(Signal::INT)?.received().await;
    Ok(())
}

/// Lets the terminal pass on each key, also Ctrl-C, without an echo. Dropping this restores the previous mode.
#[derive(Debug)]
pub struct RawMode(Termios);

impl RawMode {
    /// Changes the mode of the terminal.
    pub fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut keys = before.clone();
        keys.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        tcsetattr(io::stdin(), OptionalActions::Now, &keys)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Fails only if the terminal has been closed.
        let _gone = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// The height of the terminal.
#[must_use]
pub fn rows() -> Option<usize> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    Some(size.ws_row.into())
}

/// Takes a byte from standard input, if one is waiting. Never blocks.
#[must_use]
pub fn waiting_key() -> Option<u8> {
    let stdin = io::stdin();
    let mut key = [0];
    let is_waiting = rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0);
    let is_read = is_waiting && rustix::io::read(&stdin, &mut key) == Ok(1);
    is_read.then_some(key[0])
}

/// Converts an argument of a C program.
#[must_use]
pub fn argument(bytes: &[u8]) -> OsString {
    OsStr::from_bytes(bytes).to_owned()
}
