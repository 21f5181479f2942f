//! The surroundings of the program `ringkeep`: requests to stop, the console, and its arguments.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::os::windows::io::{AsRawHandle, RawHandle};
use std::ptr::null_mut;

use tokio::signal::windows::{
    CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
};
use windows_sys::Win32::System::Console::{
    CONSOLE_SCREEN_BUFFER_INFO, ENABLE_ECHO_INPUT, ENABLE_LINE_INPUT, ENABLE_PROCESSED_INPUT,
    ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, GetConsoleScreenBufferInfo,
    GetNumberOfConsoleInputEvents, INPUT_RECORD, KEY_EVENT, ReadConsoleInputW, SetConsoleMode,
};
use windows_sys::Win32::System::Pipes::PeekNamedPipe;

use super::{check, files};

/// The events that stop a service: Ctrl-C, Ctrl-Break, and the end of the console or of the system.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: CtrlC,
    pause: CtrlBreak,
    close: CtrlClose,
    shutdown: CtrlShutdown,
}

impl StopSignals {
    /// Begins to handle the events.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: ctrl_c()?,
            pause: ctrl_break()?,
            close: ctrl_close()?,
            shutdown: ctrl_shutdown()?,
        })
    }

    /// Waits for the next one.
    pub async fn received(&mut self) {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.pause.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv() => {}
        }
    }
}

/// Waits for Ctrl-C. From its first poll on, that no longer ends the process.
pub async fn interrupted() -> io::Result<()> {
    tokio::signal::ctrl_c().await
}

/// Lets the console pass on each key, also Ctrl-C, without an echo, and obey ANSI codes. Dropping this restores the
/// previous modes.
#[derive(Debug)]
pub struct RawMode {
    input: u32,
    output: u32,
}

impl RawMode {
    /// Changes the modes of the console.
    pub fn enter() -> io::Result<Self> {
        let input = io::stdin().as_raw_handle();
        let output = io::stdout().as_raw_handle();
        let before = Self {
            input: mode(input)?,
            output: mode(output)?,
        };
        let cooked = ENABLE_ECHO_INPUT | ENABLE_LINE_INPUT | ENABLE_PROCESSED_INPUT;
        set_mode(input, before.input & !cooked)?;
        set_mode(output, before.output | ENABLE_VIRTUAL_TERMINAL_PROCESSING)?;
        Ok(before)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // These fail only if the console has been closed.
        let _gone = set_mode(io::stdin().as_raw_handle(), self.input);
        let _gone = set_mode(io::stdout().as_raw_handle(), self.output);
    }
}

fn mode(console: RawHandle) -> io::Result<u32> {
    let mut mode = 0;
    // SAFETY: the call writes one number, and refuses a handle that is no console.
    check(unsafe { GetConsoleMode(console, &raw mut mode) })?;
    Ok(mode)
}

fn set_mode(console: RawHandle, mode: u32) -> io::Result<()> {
    // SAFETY: the call refuses a handle that is no console.
    check(unsafe { SetConsoleMode(console, mode) })
}

/// The height of the console's window.
#[must_use]
pub fn rows() -> Option<usize> {
    let mut screen = CONSOLE_SCREEN_BUFFER_INFO::default();
    // SAFETY: the call writes this structure, and refuses a handle that is no console.
    check(unsafe { GetConsoleScreenBufferInfo(io::stdout().as_raw_handle(), &raw mut screen) })
        .ok()?;
    usize::try_from(screen.srWindow.Bottom - screen.srWindow.Top + 1).ok()
}

/// Takes a byte from standard input, if one is waiting in a console or a pipe. Never blocks.
#[must_use]
pub fn waiting_key() -> Option<u8> {
    if io::stdin().is_terminal() {
        typed_key()
    } else {
        piped_key()
    }
}

fn typed_key() -> Option<u8> {
    let console = io::stdin().as_raw_handle();
    let mut waiting = 0;
    // SAFETY: the call writes one number.
    check(unsafe { GetNumberOfConsoleInputEvents(console, &raw mut waiting) }).ok()?;
    for _ in 0..waiting {
        let mut record = INPUT_RECORD::default();
        let mut read = 0;
        // SAFETY: the call writes one record and one number.
        check(unsafe { ReadConsoleInputW(console, &raw mut record, 1, &raw mut read) }).ok()?;
        if u32::from(record.EventType) != KEY_EVENT {
            continue;
        }
        // SAFETY: the type of the event says which field is valid.
        let key = unsafe { record.Event.KeyEvent };
        // SAFETY: the wide version of the call sets this field.
        let unit = unsafe { key.uChar.UnicodeChar };
        if key.bKeyDown != 0
            && let Ok(byte @ 1..) = u8::try_from(unit)
        {
            return Some(byte);
        }
    }
    None
}

fn piped_key() -> Option<u8> {
    // A file of its own, because `Stdin` would read further bytes into its buffer.
    let mut pipe = files::duplicate(&io::stdin()).ok()?;
    let mut waiting = 0;
    // SAFETY: the call writes one number, and all other results are optional.
    let peeked = unsafe {
        PeekNamedPipe(
            pipe.as_raw_handle(),
            null_mut(),
            0,
            null_mut(),
            &raw mut waiting,
            null_mut(),
        )
    };
    check(peeked).ok()?;
    let mut key = [0];
    let is_read = waiting > 0 && pipe.read_exact(&mut key).is_ok();
    is_read.then_some(key[0])
}

/// Converts an argument of a C program, which must be UTF-8.
#[must_use]
pub fn argument(bytes: &[u8]) -> OsString {
    String::from_utf8_lossy(bytes).into_owned().into()
}
