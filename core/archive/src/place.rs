//! The same URL can lead two members to different places, if one lacks a mount or has another endpoint. It then finds
//! nothing, another archive, or an old copy. So each process compares its heads with what the cluster has told it.

use crate::Head;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_ring::ArchiveEdition;

/// The knowledge of a process about the place to which its URL leads.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PlaceEvidence {
    /// The archive that the cluster has at this URL.
    pub(crate) expected: Option<ArchiveEdition>,
    /// The last head that was found there.
    found: Option<ArchiveEdition>,
    /// Whether this process has seen the cluster's uploads arrive there. An older head is then an operator's work.
    is_confirmed: bool,
}

impl PlaceEvidence {
    pub(crate) fn note(&mut self, head: &Head) {
        let has_risen = self
            .found
            .is_some_and(|before| before.is_behind(head.edition()));
        self.found = Some(head.edition());
        self.is_confirmed |= has_risen && self.check(self.found).is_ok();
    }

    /// The edition to tell other members.
    pub(crate) fn edition(&self) -> Option<ArchiveEdition> {
        match self.check(self.found) {
            Ok(()) => self.found.or(self.expected),
            Err(_) => self.expected,
        }
    }

    /// Checks the result of a read. A process that has found an archive before may find none after its deletion.
    pub(crate) fn check(&self, read: Option<ArchiveEdition>) -> Result<()> {
        if self.is_confirmed {
            return Ok(());
        }
        let Some(expected) = self.expected else {
            return Ok(());
        };
        match read {
            None if self.found.is_none() => Err(misplaced("nothing")),
            Some(read) if read.is_behind(expected) => Err(misplaced("an old copy")),
            _ => Ok(()),
        }
    }

    /// Checks that the result of a read is the expected archive, and no other one.
    pub(crate) fn check_identity(&self, read: Option<ArchiveEdition>) -> Result<()> {
        match (self.expected, read) {
            (Some(_), None) => Err(misplaced("nothing")),
            (Some(expected), Some(read)) if expected.created_ms != read.created_ms => {
                Err(misplaced("another one"))
            }
            _ => Ok(()),
        }
    }

    /// Whether a further read could show nothing new about the place.
    pub(crate) fn is_settled(&self) -> bool {
        self.expected.is_none() || self.is_confirmed && self.check_identity(self.found).is_ok()
    }
}

fn misplaced(finding: &str) -> Error {
    let text = format!(
        "the cluster has an archive at this URL, but this node finds {finding} there: give all members the same volume \
        or endpoint. If it was deleted, use another prefix"
    );
    Error::new(ErrorKind::Io, text)
}
