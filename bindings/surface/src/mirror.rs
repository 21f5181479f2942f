//! The mirror handle of all language bindings. Its reads never wait.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::Result;
use ringkeep_store::{Bucket, Mirror, MirrorOptions};

use crate::bucket::BucketHandle;
use crate::op::{Kind, Op};
use crate::store::Shared;

/// A copy of some keys in memory, which stays current until it is closed or dropped.
#[derive(Clone, Debug)]
pub struct MirrorHandle(Arc<Shared<Mirror>>);

impl MirrorHandle {
    /// Whether this process has inherited the mirror through a fork.
    #[must_use]
    #[inline]
    pub fn is_inherited(&self) -> bool {
        self.0.inner.scope.is_forked()
    }

    /// Returns the mirror, for one read.
    ///
    /// # Errors
    /// `Closed`, `Forked`.
    pub fn open(&self) -> Result<&Mirror> {
        self.0.open()
    }

    /// Waits until the mirror has every write that was confirmed before this call.
    pub fn sync(&self, timeout: Option<Duration>) -> Op<()> {
        let shared = Arc::clone(&self.0);
        Op::new(&self.0.inner.scope, Kind::Read, async move {
            shared.object()?.sync(timeout).await
        })
    }

    /// Ends the mirror. Idempotent, and does nothing in a forked child.
    pub fn close(&self) {
        if let Ok(mirror) = self.open() {
            mirror.close();
        }
    }
}

impl BucketHandle {
    pub(crate) fn mirror(
        &self,
        bucket: &Bucket,
        prefix: Bytes,
        max_age: Option<Duration>,
        max_bytes: Option<u64>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<MirrorHandle>> + use<> {
        let inner = Arc::clone(&self.0.inner);
        let bucket = bucket.clone();
        let options = MirrorOptions {
            prefix,
            max_age,
            max_bytes,
            timeout,
        };
        async move {
            Ok(MirrorHandle(Shared::new(
                &inner,
                bucket.mirror(options).await?,
            )))
        }
    }
}
