//! Writes a run: encodes its entries into frames, and uploads each segment when it is full.

use std::sync::Arc;

use bytes::Bytes;
use ringkeep_base::buffer;
use tokio::task::yield_now;

use crate::ledger::ArchiveClock;
use crate::requests::Requests;
use crate::seal::{Cipher, DataKey, compress};
use crate::segment::{
    Action, FRAME_BYTES, FRAME_BYTES_MAX, KEY_BYTES_MAX, Segment, SegmentId, Stored,
    VALUE_BYTES_MAX, frame_bytes, put_clear, put_entry, put_shard, seal_frame,
};
use crate::{Archive, Head, Run};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_ring::shard::ShardId;

/// A segment ends once it has this size, or half of the memory.
pub(crate) const SEGMENT_BYTES: usize = 8 << 20;

/// The data of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The value in a strong bucket.
    Value {
        /// Its bytes.
        bytes: Bytes,
        /// When it expires, in Unix milliseconds.
        expires: Option<u64>,
    },
    /// The encoded record in an eventual bucket, with its siblings and versions.
    Record(Bytes),
}

/// The change of a key in a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Replaces what earlier runs have.
    Put(Content),
    /// Merges an encoded record with that of earlier runs.
    Merge(Bytes),
    /// Removes the key.
    Delete,
}

/// Encodes a run, and uploads each segment when it is full.
#[derive(Debug)]
pub struct RunWriter {
    generation: u32,
    level: u8,
    output: Output,
    /// The entries that are not sealed yet.
    frame: Vec<u8>,
    /// The shard of the first of them.
    frame_first: Option<ShardId>,
    /// The last shard that can no longer be discarded.
    previous: Option<ShardId>,
    current: Option<OpenShard>,
    bytes: u64,
    /// Why the run is useless.
    failure: Option<Error>,
    /// Stays set if `add` is dropped half way.
    is_adding: bool,
}

#[derive(Debug)]
struct OpenShard {
    id: ShardId,
    last_key: Option<Vec<u8>>,
    /// Whether the frame already says that its next entries belong to this shard.
    is_named: bool,
    /// The bytes at the start of the frame that belong to earlier shards.
    frame_start: usize,
    /// The end of the frames that have only earlier shards.
    output_start: Extent,
    bytes_before: u64,
}

impl RunWriter {
    pub(crate) fn new(archive: &Archive, head: &Head, level: u8) -> Self {
        let half = usize::try_from(archive.memory_bytes / 2).unwrap_or(usize::MAX);
        Self {
            generation: head.generation,
            level,
            output: Output {
                requests: Arc::clone(&archive.requests),
                key: head.ledger.key().cloned(),
                clock: ArchiveClock::of(head),
                segment_bytes: half.min(SEGMENT_BYTES),
                uploaded: Vec::new(),
                open: None,
            },
            frame: Vec::new(),
            frame_first: None,
            previous: None,
            current: None,
            bytes: 0,
            failure: None,
            is_adding: false,
        }
    }

    /// Begins the changes of a shard. Shards come in ascending order. With `clears`, the keys that earlier runs have
    /// of it no longer count.
    pub fn begin_shard(&mut self, shard: ShardId, clears: bool) {
        if let Some(ended) = self.current.take() {
            self.previous = Some(ended.id);
        }
        if self.previous >= Some(shard) {
            self.failure = Some(Error::invalid(format!("{shard:?} is out of order")));
        }
        if self.frame.len() >= FRAME_BYTES
            && let Err(error) = self.seal(self.frame.len())
        {
            self.failure = Some(error);
        }
        self.current = Some(OpenShard {
            id: shard,
            last_key: None,
            is_named: clears,
            frame_start: self.frame.len(),
            output_start: self.output.extent(),
            bytes_before: self.bytes,
        });
        if clears {
            self.name_shard(shard);
            put_clear(&mut self.frame);
        }
    }

    /// Adds a change of the current shard. Keys come in ascending order.
    ///
    /// # Errors
    /// `InvalidArgument` for a key out of order, and errors of an upload. The run is then useless.
    pub async fn add(&mut self, key: &[u8], change: Change) -> Result<()> {
        let generation = self.generation;
        let (action, value) = match change {
            Change::Put(Content::Value { bytes, expires }) => (Action::Value { expires }, bytes),
            Change::Put(Content::Record(record)) => (Action::Record { generation }, record),
            Change::Merge(record) => (Action::Merge { generation }, record),
            Change::Delete => (Action::Delete, Bytes::new()),
        };
        self.add_entry(key, action, value).await
    }

    /// Takes back all that was added since `begin_shard`, even if some of it is uploaded. The same shard may then
    /// begin again.
    pub fn discard_shard(&mut self) {
        if let Some(shard) = self.current.take() {
            self.frame.truncate(shard.frame_start);
            self.output.truncate(shard.output_start);
            self.bytes = shard.bytes_before;
        }
    }

    /// The bytes of the keys and values so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Uploads the rest. `None` if the run changes nothing.
    pub fn finish(mut self) -> BoxFuture<'static, Result<Option<Run>>> {
        Box::pin(async move {
            self.check_usable()?;
            self.seal(self.frame.len())?;
            self.output.upload().await?;
            if self.output.uploaded.is_empty() {
                return Ok(None);
            }
            Ok(Some(Run {
                key: self.output.key?,
                level: self.level,
                segments: self.output.uploaded.into(),
            }))
        })
    }

    /// The shard that `add` would add to.
    pub(crate) fn shard(&self) -> Option<ShardId> {
        self.current.as_ref().map(|shard| shard.id)
    }

    pub(crate) async fn add_entry(
        &mut self,
        key: &[u8],
        action: Action,
        value: Bytes,
    ) -> Result<()> {
        self.check_usable()?;
        self.is_adding = true;
        let added = self.encode(key, action, value).await;
        self.is_adding = false;
        self.failure = added.clone().err();
        added
    }

    fn check_usable(&self) -> Result<()> {
        if self.is_adding {
            let message = "a change of the run was interrupted: write the run again";
            return Err(Error::new(ErrorKind::Canceled, message));
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    async fn encode(&mut self, key: &[u8], action: Action, value: Bytes) -> Result<()> {
        let mut shard = self
            .current
            .take()
            .ok_or_else(|| Error::invalid("a key has no shard: begin one first"))?;
        check_entry(shard.last_key.as_deref(), key, action, &value)?;
        key.clone_into(shard.last_key.get_or_insert_default());
        self.bytes += (key.len() + value.len()) as u64;
        if !shard.is_named {
            self.name_shard(shard.id);
            shard.is_named = true;
        }
        let mut value_frames = Vec::new();
        let stored = if value.len() > FRAME_BYTES {
            value_frames = Box::pin(compress_in_pieces(&value)).await;
            let sizes = value_frames.iter().map(|frame| frame_bytes(frame) as u64);
            Stored::Apart(sizes.sum())
        } else {
            Stored::Inline(value)
        };
        put_entry(&mut self.frame, key, action, &stored);
        if self.frame.len() >= FRAME_BYTES || !value_frames.is_empty() {
            Box::pin(self.flush(&mut shard, value_frames)).await?;
        }
        self.current = Some(shard);
        Ok(())
    }

    /// Seals a full frame, or one that ends with a large value.
    async fn flush(&mut self, shard: &mut OpenShard, value_frames: Vec<Bytes>) -> Result<()> {
        if shard.frame_start > 0 {
            // Earlier shards get a frame of their own, so that `discard_shard` can cut between two frames.
            self.seal(shard.frame_start)?;
            self.frame_first = Some(shard.id);
            shard.frame_start = 0;
            shard.output_start = self.output.extent();
        }
        // Without the earlier shards, the frame may no longer be full.
        if self.frame.len() >= FRAME_BYTES || !value_frames.is_empty() {
            self.seal(self.frame.len())?;
            shard.is_named = false;
        }
        yield_now().await;
        for frame in value_frames {
            self.output.append(shard.id, frame.to_vec())?;
            yield_now().await;
        }
        let segment_bytes = self
            .output
            .requests
            .segment_bytes_max()
            .min(self.output.segment_bytes);
        if self.output.extent().bytes >= segment_bytes {
            self.output.upload().await?;
        }
        Ok(())
    }

    fn name_shard(&mut self, shard: ShardId) {
        if self.frame.is_empty() {
            self.frame_first = Some(shard);
        }
        put_shard(&mut self.frame, shard);
    }

    /// Moves the first bytes of the frame to the segment.
    fn seal(&mut self, bytes: usize) -> Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        let first = self.frame_first.expect("a frame begins with a shard");
        let compressed = compress(self.frame.drain(..bytes).as_slice());
        self.output.append(first, compressed)
    }
}

/// The frames of a large value. They share a buffer, because glibc would keep small ones in the heap of each thread.
async fn compress_in_pieces(value: &[u8]) -> Vec<Bytes> {
    let mut frames = buffer::with_capacity(value.len());
    let mut lengths = Vec::new();
    for piece in value.chunks(FRAME_BYTES) {
        let frame = compress(piece);
        buffer::extend(&mut frames, &frame);
        lengths.push(frame.len());
        yield_now().await;
    }
    let mut frames = Bytes::from(frames);
    lengths
        .into_iter()
        .map(|length| frames.split_to(length))
        .collect()
}

/// Refuses an entry that a reader would refuse.
fn check_entry(last_key: Option<&[u8]>, key: &[u8], action: Action, value: &Bytes) -> Result<()> {
    if last_key >= Some(key) {
        return Err(Error::invalid("a key of the run is out of order"));
    }
    if key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
        return Err(Error::invalid(format!(
            "a key of {} bytes with a value of {} is too large for the archive",
            key.len(),
            value.len()
        )));
    }
    if let Action::Record { .. } | Action::Merge { .. } = action {
        ringkeep_causality::decode(value)?;
    }
    Ok(())
}

/// The segments of a run so far.
#[derive(Debug)]
struct Output {
    requests: Arc<Requests>,
    key: Result<DataKey>,
    clock: ArchiveClock,
    segment_bytes: usize,
    uploaded: Vec<Segment>,
    open: Option<OpenSegment>,
}

#[derive(Debug)]
struct OpenSegment {
    id: SegmentId,
    first: ShardId,
    cipher: Box<Cipher>,
    frames: Vec<u8>,
}

/// A position between two frames: after this many whole segments, and this many bytes of the next.
#[derive(Clone, Copy, Debug)]
struct Extent {
    segments: usize,
    bytes: usize,
}

impl Output {
    fn extent(&self) -> Extent {
        Extent {
            segments: self.uploaded.len(),
            bytes: self.open.as_ref().map_or(0, |open| open.frames.len()),
        }
    }

    /// Adds a frame that begins with the shard `first`.
    fn append(&mut self, first: ShardId, compressed: Vec<u8>) -> Result<()> {
        let key = self.key.clone()?;
        let open = self.open.get_or_insert_with(|| {
            let env = &self.requests.env;
            let id = SegmentId {
                clock_ms: self.clock.at(env.unix_ms()),
                random: env.random(),
            };
            OpenSegment {
                id,
                first,
                cipher: Box::new(key.cipher(&id.name())),
                frames: Vec::new(),
            }
        });
        if open.frames.len() > FRAME_BYTES.min(self.segment_bytes / 4) {
            // A buffer that doubles could take twice the size of a segment.
            let full = self.segment_bytes + FRAME_BYTES_MAX;
            let missing = full.saturating_sub(open.frames.len());
            buffer::reserve(&mut open.frames, missing);
        }
        seal_frame(&open.cipher, compressed, &mut open.frames)
    }

    async fn upload(&mut self) -> Result<()> {
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        let segment = Segment {
            id: open.id,
            bytes: open.frames.len() as u64,
            first: open.first,
        };
        let name = open.id.name();
        self.requests.put_new(&name, open.frames.into()).await?;
        self.uploaded.push(segment);
        Ok(())
    }

    /// Drops all after `extent`. An uploaded segment stays as it is, but fewer of its bytes count.
    fn truncate(&mut self, extent: Extent) {
        if extent.bytes == 0 {
            self.uploaded.truncate(extent.segments);
            self.open = None;
        } else if let Some(segment) = self.uploaded.get_mut(extent.segments) {
            segment.bytes = extent.bytes as u64;
            self.uploaded.truncate(extent.segments + 1);
            self.open = None;
        } else if let Some(open) = &mut self.open {
            open.frames.truncate(extent.bytes);
        }
    }
}
