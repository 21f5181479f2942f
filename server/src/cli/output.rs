//! Output for people and programs: lines, tables, JSON and progress bars.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};

use serde::Serialize;

/// Width of a progress bar in characters.
const BAR: usize = 30;

/// Standard output in the requested format.
#[derive(Clone, Copy, Debug)]
pub(super) struct Output {
    pub(super) json: bool,
}

/// Writes a line to standard error. Ignores a closed output.
pub(super) fn complain(line: &str) {
    let _read = writeln!(io::stderr().lock(), "{line}");
}

impl Output {
    pub(super) fn new(json: bool) -> Self {
        Self { json }
    }

    /// Writes a line and flushes it.
    pub(super) fn line(self, line: impl AsRef<str>) -> io::Result<()> {
        let mut out = io::stdout().lock();
        writeln!(out, "{}", line.as_ref())?;
        out.flush()
    }

    /// Writes a value as a line of JSON.
    pub(super) fn value(self, value: &impl Serialize) -> io::Result<()> {
        self.line(serde_json::to_string(value)?)
    }

    /// Writes raw bytes. On a terminal, escapes control characters and adds a missing newline.
    pub(super) fn bytes(self, bytes: &[u8]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if out.is_terminal() {
            let end = if bytes.ends_with(b"\n") { "" } else { "\n" };
            write!(out, "{}{end}", printable(&String::from_utf8_lossy(bytes)))?;
        } else {
            out.write_all(bytes)?;
        }
        out.flush()
    }

    /// Writes a line with keys or values from the store.
    pub(super) fn stored(self, line: &str) -> io::Result<()> {
        if io::stdout().is_terminal() {
            self.line(printable(line))
        } else {
            self.line(line)
        }
    }

    /// Writes a table. The first row is the header.
    pub(super) fn table<const N: usize>(self, rows: &[[String; N]]) -> io::Result<()> {
        self.line(columns(rows).join("\n"))
    }
}

/// Escapes control characters, because stored data could otherwise manipulate the reader's terminal.
pub(super) fn printable(text: &str) -> Cow<'_, str> {
    let steers = |letter: char| letter.is_control() && !matches!(letter, '\n' | '\t');
    if !text.contains(steers) {
        return text.into();
    }
    let shown = |letter: char| {
        if steers(letter) {
            letter.escape_default().to_string()
        } else {
            letter.into()
        }
    };
    text.chars().map(shown).collect::<String>().into()
}

/// Formats rows as lines with aligned columns.
pub(super) fn columns<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    let mut widths = [0; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let line = |row: &[String; N]| {
        let cells: Vec<_> = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Reports the progress of a long operation: a bar on a terminal, JSON lines with `--json`, otherwise
/// nothing.
#[derive(Debug)]
pub(super) struct Progress {
    json: bool,
    terminal: bool,
    last: String,
}

impl Progress {
    pub(super) fn new(out: Output) -> Self {
        Self {
            json: out.json,
            terminal: io::stderr().is_terminal(),
            last: String::new(),
        }
    }

    /// Whether progress is shown at all.
    pub(super) fn is_seen(&self) -> bool {
        self.json || self.terminal
    }

    /// Shows the progress from 0 to 1, or `None` if the total is unknown.
    pub(super) fn show(&mut self, done: Option<f64>, detail: &str) {
        let line = match done {
            _ if self.json => serde_json::json!({ "progress": done, "detail": detail }).to_string(),
            Some(done) => {
                let full = (1..=BAR)
                    .take_while(|part| *part as f64 <= done * BAR as f64)
                    .count();
                let percent = (done * 100.0).floor();
                format!(
                    "[{}{}] {percent:3}%  {detail}",
                    "#".repeat(full),
                    " ".repeat(BAR - full)
                )
            }
            None => detail.to_owned(),
        };
        if line == self.last || !self.is_seen() {
            return;
        }
        if self.json {
            complain(&line);
        } else {
            // The escape sequence erases the rest of a longer previous line.
            let _seen = write!(io::stderr().lock(), "\r{line}\x1b[K");
        }
        self.last = line;
    }

    /// Ends the line of the progress bar and leaves it visible.
    pub(super) fn end(&mut self) {
        if self.terminal && !self.json && !self.last.is_empty() {
            complain("");
            self.last.clear();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::printable;

    #[test]
    fn nothing_that_steers_a_terminal_is_shown_as_it_is() {
        assert_eq!(printable("käse\tund\nbrot"), "käse\tund\nbrot");
        assert_eq!(
            printable("a\x1b]52;c;eA==\x07b\u{9b}2J"),
            "a\\u{1b}]52;c;eA==\\u{7}b\\u{9b}2J"
        );
    }
}
