//! The same URL can lead two members to different places, if one lacks a mount or has another endpoint. It then finds
//! nothing, another archive, or an old copy. So each process compares its heads with what other members have found.

use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_ring::ArchiveEdition;

/// The result of a process's last read or write of the head.
#[derive(Clone, Copy, Default, Debug)]
enum Finding {
    #[default]
    Unread,
    Nothing,
    Head(ArchiveEdition),
    /// Nothing, after a head.
    Deleted,
}

/// The knowledge of a process about the place to which its URL leads.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PlaceEvidence {
    /// The archive that the cluster has at this URL.
    expected: Option<ArchiveEdition>,
    finding: Finding,
    /// Whether this process has seen the cluster's uploads arrive there. An older head is then an operator's work.
    is_confirmed: bool,
}

impl PlaceEvidence {
    pub(crate) fn expected(&self) -> Option<ArchiveEdition> {
        self.expected
    }

    /// The last report counts, because corrected clocks lower the time, and damage removes it.
    pub(crate) fn expect(&mut self, edition: ArchiveEdition) {
        self.expected = Some(edition);
    }

    /// Keeps the time that is expected of the same archive.
    pub(crate) fn expect_created(&mut self, created_ms: u64) {
        let same = self.expected.filter(|known| known.created_ms == created_ms);
        self.expected = Some(ArchiveEdition {
            created_ms,
            strong_ms: same.and_then(|same| same.strong_ms),
        });
    }

    pub(crate) fn note_head(&mut self, found: ArchiveEdition) {
        if let Finding::Head(before) = self.finding
            && (before.is_behind(found) || found.is_behind(before))
        {
            self.is_confirmed |= !self.is_old(before) || !self.is_old(found);
        }
        self.finding = Finding::Head(found);
    }

    pub(crate) fn note_nothing(&mut self) {
        self.finding = match self.finding {
            Finding::Unread | Finding::Nothing => Finding::Nothing,
            Finding::Head(_) | Finding::Deleted => Finding::Deleted,
        };
    }

    /// This process's own finding. Fails before its first read has ended.
    pub(crate) fn found(&self) -> Result<Option<ArchiveEdition>> {
        match self.finding {
            Finding::Unread => Err(Error::new(ErrorKind::Timeout, "the head is still unread")),
            Finding::Nothing | Finding::Deleted => Ok(None),
            Finding::Head(found) => Ok(Some(found)),
        }
    }

    fn is_old(&self, read: ArchiveEdition) -> bool {
        self.expected
            .is_some_and(|expected| read.is_behind(expected))
    }

    /// Checks that a process may use the result of a read. One that has found an archive may create it again.
    pub(crate) fn check_usable(&self, read: Option<ArchiveEdition>) -> Result<()> {
        let has_found = matches!(self.finding, Finding::Head(_) | Finding::Deleted);
        let may_differ = match read {
            Some(read) => self.is_confirmed || !self.is_old(read),
            None => has_found,
        };
        if may_differ {
            return Ok(());
        }
        self.check_same(read)
    }

    /// Checks that a read has found what the other members have.
    pub(crate) fn check_same(&self, read: Option<ArchiveEdition>) -> Result<()> {
        let Some(expected) = self.expected else {
            return Ok(());
        };
        match read {
            None => Err(misplaced("nothing")),
            Some(read) if read.created_ms != expected.created_ms => Err(misplaced("another one")),
            Some(read) if !read.includes(expected) => Err(misplaced("an old copy")),
            Some(_) => Ok(()),
        }
    }

    /// Whether this process knows its place to be the cluster's, or has no reason for doubt.
    pub(crate) fn is_trusted(&self) -> bool {
        self.expected.is_none() || self.is_confirmed
    }
}

fn misplaced(finding: &str) -> Error {
    let text = format!(
        "the cluster has an archive at this URL, but this node finds {finding} there: give all members the same volume \
        or endpoint. If it was deleted, use another prefix"
    );
    Error::new(ErrorKind::Io, text)
}
