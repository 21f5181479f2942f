//! A child process that answers each line of input with one line of output. Dropping the handle kills the
//! process, even if it is stopped.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::Failure;

/// Time limit for an answer. Far longer than any request takes.
const ANSWER: Duration = Duration::from_secs(120);

/// A child process with its input and output.
#[derive(Debug)]
pub struct Talk {
    name: String,
    child: Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
}

impl Talk {
    /// Starts a process.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(name: &str, mut command: Command) -> Result<Self, Failure> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let input = child.stdin.take();
        let output = child.stdout.take().ok_or("a process without output")?;
        let (sender, lines) = channel();
        let read = move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        };
        std::thread::Builder::new()
            .name(format!("lines of {name}"))
            .spawn(read)?;
        Ok(Self {
            name: name.to_owned(),
            child,
            input,
            lines,
        })
    }

    /// Waits for the next line of output.
    ///
    /// # Errors
    /// The process has ended, or prints nothing within the time limit.
    pub fn hear(&mut self) -> Result<String, Failure> {
        match self.lines.recv_timeout(ANSWER) {
            Ok(line) => Ok(line),
            Err(RecvTimeoutError::Timeout) => Err(format!("{} does not answer", self.name).into()),
            Err(RecvTimeoutError::Disconnected) => {
                Err(format!("{} has ended with {}", self.name, self.child.wait()?).into())
            }
        }
    }

    /// Sends a line and waits for the answer.
    ///
    /// # Errors
    /// As `hear`.
    pub fn ask(&mut self, line: &str) -> Result<String, Failure> {
        let input = self.input.as_mut().ok_or("the conversation is over")?;
        input.write_all(format!("{line}\n").as_bytes())?;
        input.flush()?;
        self.hear()
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// The process has ended.
    pub fn signal(&self, signal: Signal) -> Result<(), Failure> {
        Ok(kill_process(self.pid(), signal)?)
    }

    /// Kills the process as `kill -9` does.
    ///
    /// # Errors
    /// The process cannot be killed or waited for.
    pub fn kill(&mut self) -> Result<(), Failure> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Closes the input, which makes the process exit, and waits for its end.
    ///
    /// # Errors
    /// The process exits with an error.
    pub fn end(mut self) -> Result<(), Failure> {
        drop(self.input.take());
        let status = self.child.wait()?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("{} ended with {status}", self.name).into())
        }
    }
}

impl Drop for Talk {
    fn drop(&mut self) {
        // The process may have ended already.
        let _killed = self.kill();
    }
}
