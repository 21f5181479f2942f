//! Opaque context tokens: a client returns one with a write to say which versions it has seen. A token is a
//! causal context with a keyed hash. It is valid for one cluster, bucket and key, and cannot be altered.

use std::fmt;
use std::hash::Hasher;

use bytes::Bytes;
use siphasher::sip128::{Hasher128, SipHasher24};

use super::seen::CausalContext;
use ringkeep_base::{BucketId, ClusterId, Error, Result};

/// Token version that `seal` writes.
const VERSION: u8 = 1;
/// Length of version and tag.
const HEAD_LEN: usize = 17;

/// The cluster's secret for context tokens. Drawn at its founding, stored in the topology, never logged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ContextKey(pub [u8; 16]);

impl fmt::Debug for ContextKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ContextKey(secret)")
    }
}

/// Creates a token of a causal context for this key.
#[must_use]
pub fn seal(
    secret: &ContextKey,
    cluster: ClusterId,
    bucket: BucketId,
    key: &[u8],
    context: &CausalContext,
) -> Bytes {
    let seen = context.encode();
    let mut token = Vec::with_capacity(HEAD_LEN + seen.len());
    token.push(VERSION);
    token.extend_from_slice(&tag(secret, cluster, bucket, key, &seen).to_le_bytes());
    token.extend_from_slice(&seen);
    Bytes::from(token)
}

/// Checks a token for this key and returns its causal context.
///
/// # Errors
/// `InvalidArgument` for a malformed or altered token, and for one of another cluster, bucket or key.
pub fn open(
    secret: &ContextKey,
    cluster: ClusterId,
    bucket: BucketId,
    key: &[u8],
    token: &[u8],
) -> Result<CausalContext> {
    let (head, seen) = token.split_first_chunk::<HEAD_LEN>().ok_or_else(|| {
        Error::invalid(format!(
            "a context cannot have {} bytes: pass the context of a read unchanged",
            token.len()
        ))
    })?;
    let [version, claimed @ ..] = *head;
    if version != VERSION {
        return Err(Error::invalid(format!(
            "context version {version} is not {VERSION}: pass the context of a read unchanged"
        )));
    }
    if u128::from_le_bytes(claimed) != tag(secret, cluster, bucket, key, seen) {
        return Err(Error::invalid(
            "the context belongs to another cluster, bucket or key, or was changed: read this key, and use \
            its context",
        ));
    }
    CausalContext::decode(seen)
        .map_err(|error| Error::invalid(format!("context: {}", error.message())))
}

/// SipHash-2-4 with 128 bits over cluster, bucket, the key's length, the key, and the context's bytes.
fn tag(secret: &ContextKey, cluster: ClusterId, bucket: BucketId, key: &[u8], seen: &[u8]) -> u128 {
    let mut hasher = SipHasher24::new_with_key(&secret.0);
    let key_len = u32::try_from(key.len()).unwrap_or(u32::MAX);
    hasher.write(&cluster.0);
    hasher.write(&bucket.0.to_le_bytes());
    hasher.write(&key_len.to_le_bytes());
    hasher.write(key);
    hasher.write(seen);
    hasher.finish128().as_u128()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::siblings::tests::dot;
    use ringkeep_base::ErrorKind;

    const SECRET: ContextKey = ContextKey([3; 16]);
    const CLUSTER: ClusterId = ClusterId([5; 16]);

    fn context() -> CausalContext {
        CausalContext {
            clock: [dot(1, 5), dot(2, 9)].into_iter().collect(),
            write: Some(dot(1, 7)),
        }
    }

    #[test]
    fn a_token_opens_where_it_was_sealed_and_nowhere_else() {
        let token = seal(&SECRET, CLUSTER, BucketId(1), b"key", &context());
        assert_eq!(
            open(&SECRET, CLUSTER, BucketId(1), b"key", &token).unwrap(),
            context()
        );
        let elsewhere = [
            open(&ContextKey([4; 16]), CLUSTER, BucketId(1), b"key", &token),
            open(&SECRET, ClusterId([6; 16]), BucketId(1), b"key", &token),
            open(&SECRET, CLUSTER, BucketId(2), b"key", &token),
            open(&SECRET, CLUSTER, BucketId(1), b"kez", &token),
            open(&SECRET, CLUSTER, BucketId(1), b"", &token),
        ];
        for refused in elsewhere {
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::InvalidArgument);
        }
    }

    #[test]
    fn an_altered_token_is_refused() {
        let token = seal(&SECRET, CLUSTER, BucketId(1), b"key", &context());
        for at in 0..token.len() {
            let mut forged = token.to_vec();
            forged[at] ^= 1;
            let refused = open(&SECRET, CLUSTER, BucketId(1), b"key", &forged);
            assert_eq!(
                refused.unwrap_err().kind(),
                ErrorKind::InvalidArgument,
                "byte {at}"
            );
        }
        for length in 0..token.len() {
            assert!(open(&SECRET, CLUSTER, BucketId(1), b"key", &token[..length]).is_err());
        }
    }

    #[test]
    fn the_secret_is_not_printed() {
        assert_eq!(format!("{SECRET:?}"), "ContextKey(secret)");
    }
}
