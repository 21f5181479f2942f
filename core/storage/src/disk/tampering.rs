//! Notices what other programs do to the files of an open engine, and stores again what is still in memory.

use super::directory::Directory;
use super::shared::Shared;
use ringkeep_base::error::{Error, ErrorKind};

impl Shared {
    /// Refuses further writes once the directory or the log is gone. They would be lost.
    pub(super) fn check_directory(&self) {
        let text = "the data directory or its log was deleted, moved or changed while the store was open: restart all \
            processes that use it";
        if self.is_replaced() {
            // Another engine may have its place.
            return self.log.fail(&Error::new(ErrorKind::Io, text));
        }
        self.tables.restore_list();
        if self.tables.lacks_files() {
            self.suspect_damage();
        }
        if self.log.is_spoiled() {
            self.log.fail(&Error::new(ErrorKind::Io, text));
            let _best_effort = self.seal_now(&mut self.stack.write());
            self.notify(|_| {});
        }
    }

    /// Repairs what has happened since the last check.
    pub(super) fn rescue_before_close(&self) {
        if self.check_open().is_err() || self.is_replaced() {
            return;
        }
        self.tables.restore_list();
        if self.log.is_spoiled()
            && let Err(error) = self.flush()
        {
            self.log.fail(&error);
        }
    }

    fn is_replaced(&self) -> bool {
        self.directory
            .lock()
            .as_ref()
            .is_some_and(Directory::is_replaced)
    }
}
