//! The public error: a kind to act on, the operation, a message and the cause. Each kind tells the caller to
//! retry, to fix the request or to call the operator. Names and codes are the same in all languages.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::secrets::redact;

/// The result of any operation that can fail.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The kind of an error. Each one calls for a different reaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The deadline passed. Repeat a write with the error's request, so that it is not applied twice.
    Timeout,
    /// Too few replicas answered. Retry later, or use a lower consistency level.
    QuorumUnavailable,
    /// The request is invalid. Fix it.
    InvalidArgument,
    /// The bucket does not exist. Create it, or fix the name.
    NoSuchBucket,
    /// The key has several live values and the resolver is `siblings`. Read, merge, and put with the context.
    Conflict,
    /// The store was closed.
    Closed,
    /// The data directory is already open elsewhere.
    Locked,
    /// The handle was inherited through fork. Open a new one.
    Forked,
    /// A queue is full. Retry after a pause.
    Overloaded,
    /// Stored data is damaged. Call the operator.
    Corruption,
    /// The operating system reported an error. Call the operator.
    Io,
    /// The credentials do not allow this.
    Unauthorized,
    /// The two sides have no protocol version in common.
    VersionMismatch,
    /// The caller canceled the operation.
    Canceled,
    /// The key has reached its sibling limit. Read, merge, and put with the context.
    TooManySiblings,
    /// The disk is full. Reads continue; writes fail until there is space.
    StorageFull,
    /// A clock is too far ahead. Call the operator.
    ClockSkew,
    /// Some items of a batch failed; each has its own error.
    Partial,
    /// A bug in Ringkeep.
    Internal,
    /// The write's condition does not hold, so nothing was written. Read the key and decide again.
    ConditionFailed,
}

impl ErrorKind {
    /// Every kind, in the order of declaration.
    pub const ALL: [Self; 20] = [
        Self::Timeout,
        Self::QuorumUnavailable,
        Self::InvalidArgument,
        Self::NoSuchBucket,
        Self::Conflict,
        Self::Closed,
        Self::Locked,
        Self::Forked,
        Self::Overloaded,
        Self::Corruption,
        Self::Io,
        Self::Unauthorized,
        Self::VersionMismatch,
        Self::Canceled,
        Self::TooManySiblings,
        Self::StorageFull,
        Self::ClockSkew,
        Self::Partial,
        Self::Internal,
        Self::ConditionFailed,
    ];

    /// The stable code, which is the same in every language: `"TIMEOUT"`, `"QUORUM_UNAVAILABLE"`, …
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            Self::Timeout => "TIMEOUT",
            Self::QuorumUnavailable => "QUORUM_UNAVAILABLE",
            Self::InvalidArgument => "INVALID_ARGUMENT",
            Self::NoSuchBucket => "NO_SUCH_BUCKET",
            Self::Conflict => "CONFLICT",
            Self::Closed => "CLOSED",
            Self::Locked => "LOCKED",
            Self::Forked => "FORKED",
            Self::Overloaded => "OVERLOADED",
            Self::Corruption => "CORRUPTION",
            Self::Io => "IO",
            Self::Unauthorized => "UNAUTHORIZED",
            Self::VersionMismatch => "VERSION_MISMATCH",
            Self::Canceled => "CANCELED",
            Self::TooManySiblings => "TOO_MANY_SIBLINGS",
            Self::StorageFull => "STORAGE_FULL",
            Self::ClockSkew => "CLOCK_SKEW",
            Self::Partial => "PARTIAL",
            Self::Internal => "INTERNAL",
            Self::ConditionFailed => "CONDITION_FAILED",
        }
    }

    /// Returns the kind with this code.
    #[must_use]
    pub fn from_code(code: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }

    /// Whether the same request may succeed later without manual intervention.
    #[must_use]
    pub fn retryable(self) -> bool {
        matches!(
            self,
            Self::Timeout | Self::QuorumUnavailable | Self::Overloaded
        )
    }
}

/// Additional data of some kinds.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Detail {
    /// No additional data.
    #[default]
    None,
    /// `Timeout`, `QuorumUnavailable`: the answers of the replicas.
    Quorum {
        /// Number of replicas that had to answer.
        needed: u32,
        /// Number of replicas that did.
        received: u32,
        /// The reason of each replica that failed, by its name (`"n2"`).
        replicas: BTreeMap<String, String>,
    },
    /// `Locked`: the process that holds the directory.
    Locked {
        /// Its process id, or 0 if unknown.
        pid: u32,
    },
    /// `TooManySiblings`: the limit.
    TooManySiblings {
        /// Maximum number of live siblings of a key.
        limit: u32,
    },
    /// `Conflict`: the values to merge, and the context that covers them.
    Conflict {
        /// The key.
        key: Bytes,
        /// Its live values.
        siblings: Vec<Bytes>,
        /// The context token for the put that resolves the conflict.
        context: Bytes,
    },
    /// `ConditionFailed`: the current value of the key.
    ConditionFailed {
        /// The key.
        key: Bytes,
        /// Its value and version, or `None` if it has no value.
        found: Option<(Bytes, u64)>,
    },
    /// `InvalidArgument`: the replies to a request exceed a message, or the limit that its sender has set.
    RepliesTooLarge {
        /// Their size, if this node knows it.
        bytes: Option<usize>,
    },

    /// `Locked`: the node has left its cluster, or was removed.
    FormerMember,
    /// `InvalidArgument`: the two nodes belong to different clusters.
    ForeignCluster,
    /// `InvalidArgument`: the directory of a node is older than the archive.
    OldDirectory,
    /// `Partial`: the keys that failed.
    Partial {
        /// Each failed key with its error.
        errors: Vec<(Bytes, Error)>,
    },
}

/// Formats the reasons of failed replicas for the end of a message.
pub fn reasons(replicas: &BTreeMap<String, String>) -> String {
    replicas
        .iter()
        .map(|(node, reason)| format!("; {node}: {reason}"))
        .collect()
}

/// An error. It also says whether a write may have been applied nevertheless.
#[derive(Clone)]
pub struct Error(Box<Inner>);

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    operation: &'static str,
    message: String,
    maybe_applied: bool,
    request: Option<String>,
    detail: Detail,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Creates an error. The message is lower case and names the value that was found, unless this looks like
    /// a secret.
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if let Cow::Owned(redacted) = redact(&message) {
            message = redacted;
        }
        Self(Box::new(Inner {
            kind,
            operation: "",
            message,
            maybe_applied: false,
            request: None,
            detail: Detail::None,
            source: None,
        }))
    }

    /// Creates an `InvalidArgument`.
    #[must_use]
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidArgument, message)
    }

    /// Creates a `Corruption`.
    #[must_use]
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Corruption, message)
    }

    /// Creates the error of a failed system call: `StorageFull` for a full disk, otherwise `Io`.
    #[must_use]
    pub fn io(context: impl fmt::Display, source: std::io::Error) -> Self {
        let kind = match source.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                ErrorKind::StorageFull
            }
            _ => ErrorKind::Io,
        };
        Self::new(kind, format!("{context}: {source}")).with_source(source)
    }

    /// Sets the operation, unless an inner layer has already set it.
    #[must_use]
    pub fn during(mut self, operation: &'static str) -> Self {
        if self.0.operation.is_empty() {
            self.0.operation = operation;
        }
        self
    }

    /// Sets whether the write may have been applied despite the error.
    #[must_use]
    pub fn maybe_applied_if(mut self, maybe: bool) -> Self {
        self.0.maybe_applied = maybe;
        self
    }

    /// Adds the name of the request, under which the caller can repeat it.
    #[must_use]
    pub fn with_request(mut self, request: Option<String>) -> Self {
        self.0.request = request;
        self
    }

    /// Adds the additional data of the kind.
    #[must_use]
    pub fn with_detail(mut self, detail: Detail) -> Self {
        self.0.detail = detail;
        self
    }

    /// Adds the cause.
    #[must_use]
    pub fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.0.source = Some(Arc::new(source));
        self
    }

    /// The kind.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The operation that failed, such as `"put"`, or an empty string.
    #[must_use]
    pub fn operation(&self) -> &'static str {
        self.0.operation
    }

    /// The message, without the operation.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// The additional data of the kind.
    #[must_use]
    pub fn detail(&self) -> &Detail {
        &self.0.detail
    }

    /// Whether it has `Detail::RepliesTooLarge`. A port may then run the request again, with a higher limit.
    #[must_use]
    pub fn exceeds_reply(&self) -> bool {
        matches!(self.0.detail, Detail::RepliesTooLarge { .. })
    }

    /// Whether a write may have been applied. False only if certainly nothing was stored.
    #[must_use]
    pub fn maybe_applied(&self) -> bool {
        self.0.maybe_applied
    }

    /// The name of a request to a strong bucket that may have been applied. To repeat the call without applying
    /// it twice, pass this as the option `retry`.
    #[must_use]
    pub fn request(&self) -> Option<&str> {
        self.0.request.as_deref()
    }

    /// Whether the connection was refused. The request then certainly had no effect.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.io_kind() == Some(std::io::ErrorKind::ConnectionRefused)
    }

    /// Whether the address is already in use.
    #[must_use]
    pub fn is_taken(&self) -> bool {
        self.io_kind() == Some(std::io::ErrorKind::AddrInUse)
    }

    /// Whether the process or the machine was out of file descriptors or memory. The disk is fine.
    #[must_use]
    pub fn is_exhaustion(&self) -> bool {
        self.io_source()
            .is_some_and(ringkeep_platform::machine::is_exhaustion)
    }

    fn io_kind(&self) -> Option<std::io::ErrorKind> {
        self.io_source().map(std::io::Error::kind)
    }

    fn io_source(&self) -> Option<&std::io::Error> {
        let source = self.0.source.as_deref()?;
        source
            .downcast_ref()
            .or_else(|| source.downcast_ref::<Self>()?.io_source())
    }

    /// Whether the same request may succeed later.
    #[must_use]
    pub fn retryable(&self) -> bool {
        self.0.kind.retryable()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.operation.is_empty() {
            f.write_str(&self.0.message)
        } else {
            write!(f, "{}: {}", self.0.operation, self.0.message)
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // This is what a panic and a failing `main` print.
        let code = self.0.kind.code();
        write!(f, "{code}({self}; `ringkeep tools error {code}` says more)")
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0
            .source
            .as_deref()
            .map(|source| source as &(dyn StdError + 'static))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_message_names_the_command_that_explains_the_error() {
        let error = Error::new(ErrorKind::Timeout, "late").during("put");
        assert_eq!(
            format!("{error:?}"),
            "TIMEOUT(put: late; `ringkeep tools error TIMEOUT` says more)"
        );
    }

    #[test]
    fn every_kind_is_explained_in_the_documentation() {
        let explained = include_str!("../../../docs/ERRORS.md");
        for kind in ErrorKind::ALL {
            assert!(
                explained.contains(&format!("\n## {}\n", kind.code())),
                "{kind:?}"
            );
        }
    }
}
