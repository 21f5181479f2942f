//! Live views: a screen that is redrawn, and single keystrokes. Without a terminal, keys are read from a pipe
//! and each frame is a line of JSON, so that programs can control a view too.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use ringkeep::Env;
use ringkeep_base::Deadline;
use ringkeep_platform::console::{self, RawMode};
use serde::Serialize;

use super::output::Output;

/// Enters and leaves the alternate screen, without a cursor and without line wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const STEPS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Polling interval for keystrokes, too short to notice.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// The terminal during a live view. Dropping it restores the previous state.
pub(super) struct Screen {
    out: Output,
    mode: Option<RawMode>,
}

impl Screen {
    pub(super) fn new(out: Output) -> io::Result<Self> {
        let stdin = io::stdin();
        if out.json || !stdin.is_terminal() || !io::stdout().is_terminal() {
            return Ok(Self {
                out: Output::new(true),
                mode: None,
            });
        }
        let mode = RawMode::enter()?;
        write!(io::stdout(), "{ENTER}")?;
        Ok(Self {
            out,
            mode: Some(mode),
        })
    }

    /// Draws a frame: as many lines as fit on the screen, or `value` as a line of JSON.
    pub(super) fn draw(&self, lines: &[String], value: &impl Serialize) -> io::Result<()> {
        if self.mode.is_none() {
            return self.out.value(value);
        }
        let rows = console::rows().unwrap_or(usize::MAX);
        let lines: Vec<_> = lines
            .iter()
            .take(rows)
            .map(|line| format!("{line}\x1b[K"))
            .collect();
        let mut out = io::stdout().lock();
        write!(out, "\x1b[H{}\x1b[J", lines.join("\n"))?;
        out.flush()
    }
}

/// Text style, as an ANSI code.
#[derive(Clone, Copy)]
pub(super) enum Look {
    Good = 32,
    Warning = 33,
    Bad = 31,
    Quiet = 2,
    Head = 1,
}

impl Look {
    pub(super) fn paint(self, text: &str) -> String {
        format!("\x1b[{}m{text}\x1b[m", self as u8)
    }
}

/// Draws numbers as a sparkline, relative to the largest.
pub(super) fn course(numbers: impl Iterator<Item = u64> + Clone) -> String {
    let most = numbers.clone().max().unwrap_or_default().max(1);
    let step = |number: u64| {
        let step = u128::from(number) * 7 / u128::from(most);
        usize::try_from(step).ok().and_then(|step| STEPS.get(step))
    };
    numbers.filter_map(step).collect()
}

impl Drop for Screen {
    fn drop(&mut self) {
        if self.mode.is_some() {
            // Fails only if the terminal has been closed.
            let mut out = io::stdout();
            let _gone = write!(out, "{LEAVE}").and_then(|()| out.flush());
        }
    }
}

/// Waits for a key until a deadline.
pub(super) async fn key_before(env: &Env, moment: Deadline) -> Option<char> {
    tokio::select! {
        biased;
        pressed = key(env) => Some(pressed),
        () = env.sleep(moment.remaining()) => None,
    }
}

/// Waits for a key. Cancelling the wait loses no keystroke.
async fn key(env: &Env) -> char {
    loop {
        // Poll instead of blocking in `read`, because a blocked thread cannot be stopped.
        if let Some(key) = console::waiting_key() {
            return char::from(key);
        }
        env.sleep(POLL_INTERVAL).await;
    }
}
