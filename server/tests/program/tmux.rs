//! A terminal in a separate tmux server that runs one command.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::serving::PROGRAM;

/// Number of polls of the screen before a test fails. Each takes some milliseconds.
const LOOKS: usize = 10_000;

static TERMINALS: AtomicU32 = AtomicU32::new(0);

/// A terminal with 110 columns and 40 rows. Dropping it ends its programs.
pub(crate) struct Terminal {
    server: String,
    home: tempfile::TempDir,
}

impl Terminal {
    /// Runs the program in a new terminal, connected to the node at `address`.
    pub(crate) fn start(arguments: &[&str], address: &str) -> Self {
        let server = format!(
            "ringkeep-{}-{}",
            std::process::id(),
            TERMINALS.fetch_add(1, Ordering::Relaxed)
        );
        let terminal = Self {
            server,
            home: tempfile::tempdir().unwrap(),
        };
        let run = format!("{PROGRAM} {}; echo ended with $?; cat", arguments.join(" "));
        let home = format!("HOME={}", terminal.home.path().display());
        let ring = format!("RINGKEEP_CONNECT=ringkeep://{address}?timeout=60s");
        let size = ["-x", "110", "-y", "40"];
        terminal.tmux(
            &[
                &[
                    "-f",
                    "/dev/null",
                    "new-session",
                    "-d",
                    "-e",
                    &home,
                    "-e",
                    &ring,
                ],
                &size[..],
                &[&run],
            ]
            .concat(),
        );
        terminal
    }

    fn tmux(&self, arguments: &[&str]) -> String {
        let output = Command::new("tmux")
            .args(["-L", &self.server])
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Types text and presses keys by their tmux names.
    pub(crate) fn press(&self, keys: &[&str]) {
        self.tmux(&[&["send-keys"], keys].concat());
    }

    /// Types a line, presses Enter once the screen shows it, and waits for the next prompt. Keys that are
    /// typed before the prompt would be lost.
    #[track_caller]
    pub(crate) fn enter(&self, keys: &[&str], line: &str) {
        self.press(keys);
        self.see(&[line]);
        self.press(&["Enter"]);
        self.prompts();
    }

    /// Waits for the prompt of the shell.
    #[track_caller]
    pub(crate) fn prompts(&self) {
        let asks = (0..LOOKS).any(|_| self.screen().trim_end().ends_with("\nringkeep>"));
        assert!(asks, "the shell does not continue:\n{}", self.screen());
    }

    /// Returns the content of the screen.
    pub(crate) fn screen(&self) -> String {
        self.tmux(&["capture-pane", "-p"])
    }

    /// Waits until the screen shows all of these parts.
    #[track_caller]
    pub(crate) fn see(&self, parts: &[&str]) {
        let seen = (0..LOOKS).any(|_| {
            let screen = self.screen();
            parts.iter().all(|part| screen.contains(part))
        });
        assert!(
            seen,
            "the terminal does not show {parts:?}, but\n{}",
            self.screen()
        );
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Fails if the server has already ended.
        let _ended = Command::new("tmux")
            .args(["-L", &self.server, "kill-server"])
            .output();
    }
}
