//! Controls the client process (`bin/client.rs`), which writes new keys continuously, remembers the
//! acknowledged ones and reads them back on request.

use std::process::Command;

use crate::talk::Talk;
use crate::{Failure, VERIFIED_KEYS};

/// A running client.
#[derive(Debug)]
pub struct Load(Talk);

impl Load {
    /// Starts a client.
    ///
    /// # Errors
    /// The client does not start.
    pub fn start(command: Command) -> Result<Self, Failure> {
        let mut talk = Talk::start("the client", command)?;
        match talk.hear()?.as_str() {
            "ready" => Ok(Self(talk)),
            other => Err(format!("the client says {other:?}").into()),
        }
    }

    /// Returns the number of acknowledged writes.
    ///
    /// # Errors
    /// The client has ended.
    pub fn acked(&mut self) -> Result<u64, Failure> {
        Ok(self.0.ask("acked")?.parse()?)
    }

    /// Returns `count` random keys with acknowledged writes.
    ///
    /// # Errors
    /// The client has ended.
    pub fn some(&mut self, count: u64) -> Result<Vec<String>, Failure> {
        Ok(self
            .0
            .ask(&format!("some {count}"))?
            .split_whitespace()
            .map(str::to_owned)
            .collect())
    }

    /// Waits until `count` more writes are acknowledged.
    ///
    /// # Errors
    /// This takes too long, or the client has ended.
    pub fn progress(&mut self, count: u64) -> Result<(), Failure> {
        self.expect(&format!("progress {count}"), "progressed")
    }

    /// Reads `count` random acknowledged keys at the client's default level.
    ///
    /// # Errors
    /// A read fails or returns a wrong value.
    pub fn read(&mut self, count: u64) -> Result<(), Failure> {
        self.expect(&format!("read {count}"), "read")
    }

    /// Removes a dead member permanently.
    ///
    /// # Errors
    /// The cluster refuses, or the client has ended.
    pub fn remove(&mut self, id: &str) -> Result<(), Failure> {
        self.expect(&format!("remove {id}"), "removed")
    }

    /// Stops writing and reads every acknowledged key. Returns their number.
    ///
    /// # Errors
    /// A key is lost.
    pub fn verify(&mut self) -> Result<u64, Failure> {
        let mut first = 0;
        loop {
            self.expect(&format!("verify {first}"), "verified")?;
            first += VERIFIED_KEYS as u64;
            let acked = self.acked()?;
            if first >= acked {
                return Ok(acked);
            }
        }
    }

    fn expect(&mut self, request: &str, answer: &str) -> Result<(), Failure> {
        match self.0.ask(request)? {
            result if result == answer => Ok(()),
            result => {
                let command = request.split(' ').next().unwrap_or_default();
                Err(format!("{command}: {result}").into())
            }
        }
    }
}
