//! Notices what other programs do to the files of an open engine, and stores again what is still in memory.

use super::directory::Directory;
use super::home::REPLACED;
use super::shared::Shared;
use ringkeep_base::error::{Error, ErrorKind};

fn deleted() -> Error {
    Error::new(ErrorKind::Io, REPLACED)
}

impl Shared {
    /// Refuses further writes once the directory is gone. They would be lost, and another engine may have its place.
    pub(super) fn fail_if_replaced(&self) {
        if self.is_replaced() {
            self.log.fail(&deleted());
        }
    }

    pub(super) fn check_directory(&self) {
        if self.is_replaced() || self.tables.lacks_folder() {
            return self.log.fail(&deleted());
        }
        self.restore_files();
        self.log.record_synced();
        if self.tables.lacks_files() {
            self.suspect_damage();
        }
        if !self.has_sealed() && self.log.is_spoiled() {
            let _tried_again = self.seal_now(&mut self.stack.write());
            if self.has_sealed() {
                tracing::warn!(
                    "another program has changed the log of the data directory, so its writes are stored again"
                );
                self.notify(|_| {});
            }
        }
    }

    /// Repairs what has happened since the last check.
    pub(super) fn rescue_before_close(&self) {
        if self.check_open().is_err() || self.is_replaced() {
            return;
        }
        self.restore_files();
        if self.log.is_spoiled()
            && let Err(error) = self.flush()
        {
            self.log.fail(&error);
        }
    }

    fn restore_files(&self) {
        self.tables.restore_list();
        self.log.restore_metadata();
        if let Some(directory) = &*self.directory.lock() {
            let _tried_again = directory.check_format();
        }
    }

    fn is_replaced(&self) -> bool {
        self.directory
            .lock()
            .as_ref()
            .is_some_and(Directory::is_replaced)
    }
}
