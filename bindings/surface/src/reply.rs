//! The results of all operations, as one enum. A binding converts each variant once, whichever operation
//! returns it.

use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_store::{Entry, Receipt, ScanItem};

use crate::{
    ClaimHandle, ClusterHandle, FeedHandle, LockHandle, MirrorHandle, StoreHandle, TaskHandle,
    TransactionHandle,
};

/// Defines `Reply`, and the conversions from and to the type of each variant.
macro_rules! replies {
    ($($(#[doc = $about:literal])+ $variant:ident($type:ty),)+) => {
        /// The result of an operation.
        #[derive(Debug)]
        pub enum Reply {
            $($(#[doc = $about])+ $variant($type),)+
        }

        $(impl From<$type> for Reply {
            fn from(result: $type) -> Self {
                Self::$variant(result)
            }
        }

        impl TryFrom<Reply> for $type {
            type Error = Error;

            fn try_from(reply: Reply) -> Result<Self> {
                match reply {
                    Reply::$variant(result) => Ok(result),
                    _ => Err(Reply::unexpected()),
                }
            }
        })+
    };
}

replies! {
    /// The operation has no result.
    Nothing(()),
    /// Yes or no.
    Flag(bool),
    /// A signed number, all of whose 64 bits matter.
    Integer(i64),
    /// A number of things.
    Count(u64),
    /// A length of time.
    Duration(Duration),
    /// JSON, or an id.
    Text(String),
    /// The value of a key, if it has one.
    Value(Option<Bytes>),
    /// The siblings of a key.
    Entry(Entry),
    /// The result of a write.
    Receipt(Receipt),
    /// Several results: the name of their class, and its fields in the order of api.toml.
    Record((&'static str, Vec<Reply>)),
    /// Several records.
    List(Vec<Reply>),
    /// The values of several keys.
    Values(Vec<Result<Option<Bytes>>>),
    /// The siblings of several keys.
    Entries(Vec<Result<Entry>>),
    /// Whether each of several values was stored.
    Stored(Vec<Result<()>>),
    /// The next items of a scan. Empty at its end.
    Page(Vec<ScanItem>),
    /// A lock that was taken.
    Lock(LockHandle),
    /// A job of a queue that was claimed.
    Claim(ClaimHandle),
    /// A watch or a subscription that has begun.
    Feed(FeedHandle),
    /// A mirror that is complete.
    Mirror(MirrorHandle),
    /// A transaction that has begun.
    Transaction(TransactionHandle),
    /// A task that was started.
    Task(TaskHandle),
    /// A store that was opened.
    Store(StoreHandle),
    /// A test cluster that was started.
    Cluster(ClusterHandle),
}

impl Reply {
    /// The error of a binding that gets another variant than its operation returns.
    #[must_use]
    pub fn unexpected() -> Error {
        Error::new(
            ErrorKind::Internal,
            "a bug in Ringkeep: the reply does not fit its operation",
        )
    }
}
