//! Causal contexts, as opaque tokens that are valid for one key of one bucket and cluster. A context from an
//! entry or receipt is encoded and authenticated only when its bytes are requested.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use ringkeep_base::error::Result;
use ringkeep_base::ids::{BucketId, ClusterId};
use ringkeep_causality::{CausalContext, ContextKey, context};

/// The versions of a key that a reader or writer has seen. Pass it to the put that supersedes them.
#[derive(Clone)]
pub struct Context(Form);

#[derive(Clone)]
enum Form {
    Token(Bytes),
    Seen(Arc<SeenVersions>),
}

struct SeenVersions {
    scope: Scope,
    key: Bytes,
    context: CausalContext,
}

/// The cluster and bucket of a token, and the secret that authenticates it.
#[derive(Clone, Copy)]
pub(crate) struct Scope {
    pub(crate) secret: ContextKey,
    pub(crate) cluster: ClusterId,
    pub(crate) bucket: BucketId,
}

impl Context {
    /// Creates a context from the bytes of an earlier one. The operation that uses it checks the token.
    #[must_use]
    pub fn from_bytes(token: impl Into<Bytes>) -> Self {
        Self(Form::Token(token.into()))
    }

    /// Returns the token: opaque bytes, a few dozen if few nodes have written the key.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        match &self.0 {
            Form::Token(token) => token.clone(),
            Form::Seen(seen) => context::seal(
                &seen.scope.secret,
                seen.scope.cluster,
                seen.scope.bucket,
                &seen.key,
                &seen.context,
            ),
        }
    }

    /// The context in a strong bucket, which has no use for one.
    pub(crate) fn none() -> Self {
        Self(Form::Token(Bytes::new()))
    }

    pub(crate) fn seen(scope: Scope, key: Bytes, context: CausalContext) -> Self {
        Self(Form::Seen(Arc::new(SeenVersions {
            scope,
            key,
            context,
        })))
    }

    /// Decodes the context and checks that it belongs to this key.
    pub(crate) fn open(&self, scope: &Scope, key: &[u8]) -> Result<CausalContext> {
        if let Form::Seen(seen) = &self.0
            && seen.scope.cluster == scope.cluster
            && seen.scope.bucket == scope.bucket
            && seen.key == key
        {
            return Ok(seen.context.clone());
        }
        context::open(
            &scope.secret,
            scope.cluster,
            scope.bucket,
            key,
            &self.to_bytes(),
        )
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Context(…)")
    }
}

impl PartialEq for Context {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Eq for Context {}
