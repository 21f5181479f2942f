//! Responses and their binary layouts. A large record is always the last field, to send it without a copy.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, put_dot, put_epoch, put_length, put_short_bytes};
use super::failure;
use super::feed::FeedPage;
use super::frame::Kind;
use super::layout::{Field, Fixed, Layout};
use super::listing::Listed;
use super::merkle::MerkleResponse;
use super::message::{Confirmation, EMPTY, KEY_BYTES_MAX, PageItem, SETTLED_ITEMS_MAX};
use super::read_lease::LEASED_SHARDS_MAX;
use super::strong::{LeaseAnswer, Updated, Vote, put_updated, read_updated};
use super::transaction::{Answer, Answers, Transacted, put_answers, read_answers};
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{Dot, Epoch, Time};
use ringkeep_commands::{Outcome, Reply};

/// A response. `now` is always the answering node's clock, unless stated otherwise.
#[derive(Clone, Debug)]
pub enum Response {
    /// The record was merged.
    Applied {
        /// The write that the replica now returns for the key in an `lww` bucket.
        winner: Dot,
        /// The replica's clock.
        now: Time,
    },
    /// The requested record.
    Record {
        /// The encoded record, or `None` if the key has none.
        record: Option<Bytes>,
        /// The node's clock.
        now: Time,
    },
    /// The hash of the requested record.
    Digest {
        /// The hash, or `None` if the key has no record.
        hash: Option<u128>,
        /// The replica's clock.
        now: Time,
    },
    /// One page of keys, in order.
    Page {
        /// The keys.
        items: Vec<PageItem>,
        /// Whether more keys follow.
        more: bool,
        /// Whether the listed copies count towards quorums. Copies that may have lost data do not.
        counts: bool,
        /// The node's clock.
        now: Time,
    },
    /// The write has reached its consistency level.
    Written {
        /// The id of the write.
        dot: Dot,
        /// The encoded version vector that the writer had seen.
        seen: Bytes,
        /// Number of owners that have stored the write.
        owners: u8,
        /// Number of fallback nodes that have stored the write.
        fallbacks: u8,
        /// The coordinator's clock.
        now: Time,
    },
    /// The request's epoch is too old: the partition or bucket has changed since.
    StaleEpoch {
        /// The answering node's epoch.
        epoch: Epoch,
    },
    /// The node has no copy of the partition.
    NotOwner {
        /// The answering node's epoch.
        epoch: Epoch,
    },
    /// The record was captured too long ago and was not merged. The sender may read it again, and send it
    /// with a capture time no earlier than `now`.
    StaleRecord {
        /// The replica's clock.
        now: Time,
    },
    /// A response about Merkle trees, or the keys below them.
    Merkle(MerkleResponse),
    /// The result of forwarding a shipment, or of ingesting records. The receiver is the only owner of those.
    Shipped {
        /// One byte per record. Bit `i` is set if the record's owner `i` has stored it.
        confirmed: Vec<u8>,
        /// The answering node's epoch.
        epoch: Epoch,
        /// The latest clock of the owners that refused a record as too old, or else the sender's clock.
        now: Time,
    },
    /// The result of a garbage collection request.
    Collected {
        /// One answer per key, in the order of the request.
        answers: Vec<Confirmation>,
        /// The replica's clock after the check, at least as late as every capture time that it has sent.
        now: Time,
    },
    /// A control message, encoded by `control::encode`.
    Control(Bytes),
    /// The answer to each transaction of a batch.
    Transacted(Answers),
    /// The followers' answers, in the order of the updates.
    Replicated(Vec<Updated>),
    /// Whether the follower follows all terms of a `Confirm`.
    Confirmed(bool),
    /// An owner's vote.
    Vote(Vote),
    /// Keys of the shards that a node leads.
    Listed(Listed),
    /// An owner's answers to a request for leases, in the order of its shards.
    Leased(Vec<LeaseAnswer>),
    /// The news of a feed.
    Fed(FeedPage),
    /// The request failed. The error says whether it may have been applied.
    Failed(Error),
    /// The request arrived after its deadline and was not executed. The caller gets it as a failure.
    Late {
        /// How late the request was, in milliseconds.
        ms: u32,
    },
}

/// Minimum size of a page item in bytes: bucket, partition and two lengths.
const ITEM_BYTES_MIN: usize = 4 + 2 + 2 + 4;

impl Response {
    /// The frame kind of this response.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::Applied { .. } => Kind::Applied,
            Self::Record { .. } => Kind::Record,
            Self::Digest { .. } => Kind::Digest,
            Self::Page { .. } => Kind::PageReply,
            Self::Written { .. } => Kind::Written,
            Self::StaleEpoch { .. } => Kind::StaleEpoch,
            Self::NotOwner { .. } => Kind::NotOwner,
            Self::StaleRecord { .. } => Kind::StaleRecord,
            Self::Merkle(_) => Kind::MerkleReply,
            Self::Shipped { .. } => Kind::Shipped,
            Self::Collected { .. } => Kind::Collected,
            Self::Control(_) => Kind::ControlResponse,
            Self::Failed(_) => Kind::Failed,
            Self::Late { .. } => Kind::Late,
            Self::Transacted(_) => Kind::Transacted,
            Self::Replicated(_) => Kind::Replicated,
            Self::Vote(_) => Kind::Vote,
            Self::Leased(_) => Kind::Leased,
            Self::Confirmed(_) => Kind::Confirmed,
            Self::Fed(_) => Kind::Fed,
            Self::Listed(_) => Kind::Listed,
        }
    }

    /// An upper bound for the encoded keys and values of this response, in bytes.
    pub(super) fn content_bytes(&self) -> usize {
        match self {
            Self::Record { record, .. } => record.as_ref().map_or(0, Bytes::len),
            Self::Page { items, .. } => items
                .iter()
                .map(|item| ITEM_BYTES + item.key.len() + item.content.len())
                .sum(),
            Self::Fed(page) => page.content_bytes(),
            Self::Listed(Listed { items, .. }) => items
                .iter()
                .map(|(key, found)| ITEM_BYTES + key.len() + found.value.len())
                .sum(),
            Self::Transacted(answers) => {
                let bytes = |answer: &Answer| match answer {
                    Answer::Transacted(done) => ITEM_BYTES + done.outcome.byte_len(),
                    Answer::Early(early) => ITEM_BYTES + early.done.outcome.byte_len(),
                    _ => ITEM_BYTES,
                };
                answers.iter().map(bytes).sum()
            }
            _ => 0,
        }
    }

    /// Whether `encode` copies the values, because there are several.
    pub(super) fn is_copied(&self) -> bool {
        match self {
            Self::Transacted(answers) => match &answers[..] {
                [
                    Answer::Transacted(Transacted {
                        outcome: Outcome::Done { replies, .. },
                        ..
                    }),
                ] => replies.len() > 1 || matches!(replies[..], [Reply::Array(_)]),
                answers => answers.len() > 1,
            },
            Self::Page { items, .. } => items.len() > 1,
            other => matches!(other, Self::Listed(_) | Self::Fed(_)),
        }
    }

    /// Converts `Failed` into an error. Returns every other response unchanged.
    ///
    /// # Errors
    /// The peer's error.
    pub fn into_result(self) -> Result<Self> {
        match self {
            Self::Failed(error) => Err(error),
            other => Ok(other),
        }
    }

    /// Appends the message to `head`, except for a large last field, which is returned and follows `head`.
    pub fn encode<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        match self {
            Self::Applied { winner, now } => {
                head.put_u64_le(now.0);
                put_dot(head, *winner);
            }
            Self::Record { record, now } => {
                head.put_u64_le(now.0);
                head.put_u8(u8::from(record.is_some()));
                return record.as_ref().unwrap_or(&EMPTY);
            }
            Self::Digest { hash, now } => {
                head.put_u64_le(now.0);
                head.put_u8(u8::from(hash.is_some()));
                if let Some(hash) = hash {
                    head.put_u128_le(*hash);
                }
            }
            Self::Page {
                items,
                more,
                counts,
                now,
            } => {
                head.put_u64_le(now.0);
                head.put_slice(&[u8::from(*more), u8::from(*counts)]);
                head.put_u32_le(
                    u32::try_from(items.len()).expect("a frame holds fewer than 2^32 items"),
                );
                if let Some((last, others)) = items.split_last() {
                    for item in others {
                        let content = put_item(head, item);
                        head.put_slice(content);
                    }
                    return put_item(head, last);
                }
            }
            Self::Written {
                dot,
                seen,
                owners,
                fallbacks,
                now,
            } => {
                head.put_u64_le(now.0);
                put_dot(head, *dot);
                head.put_slice(&[*owners, *fallbacks]);
                return seen;
            }
            Self::StaleEpoch { epoch } | Self::NotOwner { epoch } => put_epoch(head, *epoch),
            Self::StaleRecord { now } => head.put_u64_le(now.0),
            Self::Merkle(response) => response.put(head),
            Self::Shipped {
                confirmed,
                epoch,
                now,
            } => {
                head.put_u64_le(now.0);
                put_epoch(head, *epoch);
                head.put_slice(confirmed);
            }
            Self::Collected { answers, now } => {
                head.put_u64_le(now.0);
                Field::<Fixed>::put_field(answers, head);
            }
            Self::Control(bytes) => return bytes,
            Self::Failed(error) => failure::encode(head, error),
            Self::Late { ms } => head.put_u32_le(*ms),
            Self::Transacted(answers) => return put_answers(head, answers),
            Self::Replicated(answers) => put_updated(head, answers),
            Self::Vote(vote) => vote.put(head),
            Self::Confirmed(follows) => head.put_u8(u8::from(*follows)),
            Self::Leased(answers) => Field::<Fixed>::put_field(answers, head),
            Self::Fed(page) => page.put(head),
            Self::Listed(listed) => return listed.put(head),
        }
        &EMPTY
    }

    /// Decodes a response. Its fields are slices of `body`.
    ///
    /// # Errors
    /// `Corruption` if the body is invalid or exceeds a limit, or if `kind` is not a response.
    pub fn decode(kind: Kind, body: Bytes) -> Result<Self> {
        let mut reader = Reader::new(body);
        let response = match kind {
            Kind::Applied => Self::Applied {
                now: reader.time()?,
                winner: reader.dot()?,
            },
            Kind::Record => {
                let now = reader.time()?;
                let record = if reader.bool()? {
                    Some(reader.rest(usize::MAX)?)
                } else {
                    None
                };
                Self::Record { record, now }
            }
            Kind::Digest => {
                let now = reader.time()?;
                let hash = if reader.bool()? {
                    Some(reader.u128()?)
                } else {
                    None
                };
                Self::Digest { hash, now }
            }
            Kind::PageReply => Self::Page {
                now: reader.time()?,
                more: reader.bool()?,
                counts: reader.bool()?,
                items: read_items(&mut reader)?,
            },
            Kind::Written => Self::Written {
                now: reader.time()?,
                dot: reader.dot()?,
                owners: reader.u8()?,
                fallbacks: reader.u8()?,
                seen: reader.rest(usize::MAX)?,
            },
            Kind::StaleEpoch => Self::StaleEpoch {
                epoch: reader.epoch()?,
            },
            Kind::NotOwner => Self::NotOwner {
                epoch: reader.epoch()?,
            },
            Kind::StaleRecord => Self::StaleRecord {
                now: reader.time()?,
            },
            Kind::MerkleReply => Self::Merkle(MerkleResponse::read(&mut reader)?),
            Kind::Shipped => Self::Shipped {
                now: reader.time()?,
                epoch: reader.epoch()?,
                confirmed: reader.rest(usize::MAX)?.to_vec(),
            },
            Kind::Collected => Self::Collected {
                now: reader.time()?,
                answers: Field::<Fixed>::read_field(&mut reader, (SETTLED_ITEMS_MAX, ()))?,
            },
            Kind::ControlResponse => Self::Control(reader.rest(usize::MAX)?),
            Kind::Failed => Self::Failed(failure::decode(&mut reader)?),
            Kind::Late => Self::Late { ms: reader.u32()? },
            Kind::Transacted => Self::Transacted(read_answers(&mut reader)?),
            Kind::Replicated => Self::Replicated(read_updated(&mut reader)?),
            Kind::Vote => Self::Vote(Vote::read(&mut reader)?),
            Kind::Confirmed => Self::Confirmed(reader.bool()?),
            Kind::Leased => Self::Leased(Field::<Fixed>::read_field(
                &mut reader,
                (LEASED_SHARDS_MAX, ()),
            )?),
            Kind::Fed => Self::Fed(Layout::read(&mut reader)?),
            Kind::Listed => Self::Listed(Listed::read(&mut reader)?),
            other => return Err(Error::corrupt(format!("{other:?} is not a response"))),
        };
        reader.end()?;
        Ok(response)
    }
}

/// Appends an item up to its content, which it returns.
fn put_item<'a>(head: &mut Vec<u8>, item: &'a PageItem) -> &'a Bytes {
    head.put_u32_le(item.bucket.0);
    head.put_u16_le(item.partition.0);
    put_short_bytes(head, &item.key);
    put_length(head, &item.content);
    &item.content
}

fn read_items(reader: &mut Reader) -> Result<Vec<PageItem>> {
    let count = reader.u32()?;
    let most = reader.left() / ITEM_BYTES_MIN;
    let count = usize::try_from(count)
        .ok()
        .filter(|count| *count <= most)
        .ok_or_else(|| Error::corrupt(format!("page has {count} items, more than {most}")))?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(PageItem {
            bucket: reader.bucket()?,
            partition: reader.partition()?,
            key: reader.short_bytes(KEY_BYTES_MAX)?,
            content: reader.long_bytes(usize::MAX)?,
        });
    }
    Ok(items)
}
