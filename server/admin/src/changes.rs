//! The keys that have changed last, for the dashboard. The node follows a prefix from the first request for it, and
//! for as long as requests keep coming.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ringkeep::{Node, Result, Subscription};
use ringkeep_base::env::Deadline;
use ringkeep_base::hex;
use ringkeep_base::sync::Mutex;
use ringkeep_store::subscribe_keys;
use serde::Serialize;

/// Most prefixes that are followed at once. Each can hold 8 MiB of names between two requests.
const FOLLOWED_MAX: usize = 4;
/// Most keys in a response.
const SHOWN_MAX: usize = 10;
/// Most bytes of a value in a response.
const VALUE_BYTES_MAX: usize = 200;
/// How long a prefix is followed after its last request.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The followed prefixes, with the one that was requested last at the end.
#[derive(Debug, Default)]
pub(super) struct Changes(Mutex<VecDeque<Followed>>);

#[derive(PartialEq, Eq, Debug)]
struct KeyRange {
    bucket: String,
    prefix: String,
}

#[derive(Debug)]
struct Followed {
    range: KeyRange,
    names: Subscription,
    /// Keys with the time of their change, newest first.
    recent: VecDeque<(Bytes, u64)>,
    until: Deadline,
}

/// A key that has changed.
#[derive(Debug, Serialize)]
pub(super) struct Changed {
    time_ms: u64,
    key: String,
    key_hex: String,
    value: Option<String>,
}

impl Changes {
    /// Returns the keys that have changed last, with the beginning of their present values.
    pub(super) async fn recent(
        &self,
        node: &Node,
        bucket: &str,
        prefix: &str,
    ) -> Result<Vec<Changed>> {
        let range = KeyRange {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        };
        let bucket = node.bucket(bucket);
        let Some(keys) = self.take(node, &range) else {
            let names = subscribe_keys(&bucket, range.prefix.clone()).await?;
            let mut subscriptions = self.0.lock();
            subscriptions.retain(|other| other.range != range);
            if subscriptions.len() == FOLLOWED_MAX {
                subscriptions.pop_front();
            }
            subscriptions.push_back(Followed {
                range,
                names,
                recent: VecDeque::new(),
                until: node.env().deadline(IDLE_MAX),
            });
            return Ok(Vec::new());
        };
        let mut changed = Vec::new();
        for (key, time_ms) in keys {
            let entry = bucket.read(key.clone()).await?;
            // Of siblings without a winner, show the newest.
            let value = entry
                .value()
                .unwrap_or(entry.siblings().last())
                .map(|value| &value.bytes[..]);
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let value = value.map(|value| text(value.get(..VALUE_BYTES_MAX).unwrap_or(value)));
            changed.push(Changed {
                time_ms,
                key: text(&key),
                key_hex: hex::encode(&key),
                value,
            });
        }
        Ok(changed)
    }

    /// Takes in the new changes of a range, follows it for another `IDLE_MAX`, and returns its recent keys. `None` if
    /// it is not followed.
    fn take(&self, node: &Node, range: &KeyRange) -> Option<VecDeque<(Bytes, u64)>> {
        let mut subscriptions = self.0.lock();
        let index = subscriptions
            .iter()
            .position(|followed| followed.range == *range)?;
        let mut followed = subscriptions.remove(index)?;
        let now_ms = node.env().unix_ms();
        let recent = &mut followed.recent;
        // The limit ends the loop even if names arrive faster than it takes them.
        for name in std::iter::from_fn(|| followed.names.buffered()).take(1 << 16) {
            recent.retain(|(key, _)| *key != name.channel);
            recent.push_front((name.channel, now_ms));
            recent.truncate(SHOWN_MAX);
        }
        let keys = recent.clone();
        subscriptions.push_back(Followed {
            until: node.env().deadline(IDLE_MAX),
            ..followed
        });
        Some(keys)
    }

    /// Stops following the prefixes that nobody asks for.
    pub(super) fn forget_idle(&self) {
        self.0.lock().retain(|followed| !followed.until.passed());
    }
}
