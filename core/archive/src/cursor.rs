//! Reads the entries of one run in order, and downloads a piece ahead. A large value is loaded only on request.
//! A call that fails or is dropped leaves the cursor where it was.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ringkeep_base::buffer;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use crate::codec::Decoder;
use crate::envelope::damaged;
use crate::requests::Requests;
use crate::seal::{Cipher, DataKey};
use crate::segment::{
    Entry, FRAME_BYTES, LENGTH_BYTES, Place, Segment, Stored, VALUE_BYTES_MAX, open_frame,
    read_entry, sealed_length,
};
use crate::writer::SEGMENT_BYTES;
use ringkeep_base::error::{Error, Result};

#[derive(Debug)]
pub(crate) struct Cursor {
    key: DataKey,
    download: Download,
    /// The index of the segment with the last frame, and the end of that frame.
    segment: usize,
    offset: u64,
    /// The entries of that frame that are not read yet.
    frame: Decoder,
    last: Option<Place>,
}

impl Cursor {
    /// Sends no request. The cursor keeps about `memory_bytes` of downloads.
    pub(crate) fn new(
        requests: &Arc<Requests>,
        key: &DataKey,
        segments: Vec<Segment>,
        memory_bytes: u64,
    ) -> Self {
        Self {
            key: key.clone(),
            download: Download {
                requests: Arc::clone(requests),
                segments,
                // Half, because the current piece and the next one are in memory together.
                piece_bytes: (memory_bytes / 2)
                    .clamp(FRAME_BYTES as u64 / 2, 2 * SEGMENT_BYTES as u64),
                current: None,
                ahead: None,
            },
            segment: 0,
            offset: 0,
            frame: Decoder::default(),
            last: None,
        }
    }

    /// Begins the first download in the background.
    pub(crate) fn start(&mut self) {
        self.download.prefetch(0, 0);
    }

    /// The bytes of the segments that lie ahead.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        let ahead = self.download.segments.iter().skip(self.segment);
        ahead.map(|segment| segment.bytes).sum::<u64>() - self.offset
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Entry>> {
        if self.frame.is_empty() && !Box::pin(self.next_frame()).await? {
            return Ok(None);
        }
        let mut frame = self.frame.clone();
        let shard = self.last.as_ref().map(|last| last.shard);
        let entry = read_entry(&mut frame, shard).map_err(|error| self.damaged(error.message()))?;
        if self.last.as_ref() >= Some(&entry.place) {
            return Err(self.damaged("its keys are out of order"));
        }
        // Such an entry ends its frame, and its value follows.
        if let Stored::Apart(stored_bytes) = entry.value {
            if self.offset + stored_bytes > self.current().bytes {
                return Err(self.damaged("a value exceeds it"));
            }
            self.offset += stored_bytes;
        }
        self.frame = frame;
        self.last = Some(entry.place.clone());
        Ok(Some(entry))
    }

    /// Loads the value of the last entry.
    pub(crate) async fn load(&mut self, value: &Stored) -> Result<Bytes> {
        match value {
            // A slice would keep its whole frame in memory.
            Stored::Inline(bytes) => Ok(Bytes::copy_from_slice(bytes)),
            Stored::Apart(stored_bytes) => Box::pin(self.load_apart(*stored_bytes)).await,
        }
    }

    /// Authenticates all frames, without looking at their entries.
    pub(crate) async fn verify(mut self) -> Result<()> {
        while self.next_frame().await? {
            yield_now().await;
        }
        Ok(())
    }

    /// The error for wrong content in the current segment.
    pub(crate) fn damaged(&self, reason: &str) -> Error {
        damaged(&self.current().id.name(), reason)
    }

    fn current(&self) -> Segment {
        self.download.segment(self.segment)
    }

    fn cipher(&self) -> Cipher {
        self.key.cipher(&self.current().id.name())
    }

    fn bad_frame(&self, offset: u64) -> Error {
        self.damaged(&format!("the frame at byte {offset} is not authentic"))
    }

    /// Returns false at the end of the run.
    async fn next_frame(&mut self) -> Result<bool> {
        let segments = &self.download.segments;
        let is_at_end = |segment: &Segment| segment.bytes == self.offset;
        if segments.get(self.segment).is_some_and(is_at_end) {
            self.segment += 1;
            self.offset = 0;
        }
        if self.segment == segments.len() {
            self.download.current = None;
            return Ok(false);
        }
        let start = self.offset + LENGTH_BYTES as u64;
        let length = self.download.read(self.segment, self.offset..start).await?;
        let length = sealed_length(&length).ok_or_else(|| self.bad_frame(self.offset))?;
        let end = start + length as u64;
        let sealed = self.download.read(self.segment, start..end).await?;
        let plain = open_frame(&self.cipher(), self.offset, &sealed);
        self.frame = Decoder(plain.ok_or_else(|| self.bad_frame(self.offset))?.into());
        self.offset = end;
        Ok(true)
    }

    async fn load_apart(&mut self, stored_bytes: u64) -> Result<Bytes> {
        let range = self.offset - stored_bytes..self.offset;
        let frames = self.download.read(self.segment, range).await?;
        let cipher = self.cipher();
        let mut rest = frames.as_ref();
        let mut value = buffer::with_capacity(frames.len());
        while !rest.is_empty() {
            let offset = self.offset - rest.len() as u64;
            let sealed =
                sealed_length(rest).and_then(|bytes| rest.get(LENGTH_BYTES..)?.get(..bytes));
            let sealed = sealed.ok_or_else(|| self.bad_frame(offset))?;
            let plain =
                open_frame(&cipher, offset, sealed).ok_or_else(|| self.bad_frame(offset))?;
            if value.len() + plain.len() > VALUE_BYTES_MAX {
                return Err(self.damaged("a value is too large"));
            }
            value.extend_from_slice(&plain);
            rest = rest.split_at(LENGTH_BYTES + sealed.len()).1;
            yield_now().await;
        }
        Ok(value.into())
    }
}

/// The bytes of a run's segments. It keeps one piece, and downloads the next.
#[derive(Debug)]
struct Download {
    requests: Arc<Requests>,
    segments: Vec<Segment>,
    piece_bytes: u64,
    current: Option<Piece<Bytes>>,
    ahead: Option<Piece<oneshot::Receiver<Bytes>>>,
}

/// A part of the segment with this index.
#[derive(Debug)]
struct Piece<T> {
    segment: usize,
    range: Range<u64>,
    content: T,
}

impl<T> Piece<T> {
    fn has(&self, segment: usize, offset: u64) -> bool {
        self.segment == segment && self.range.contains(&offset)
    }
}

impl Piece<Bytes> {
    /// The bytes from the start of a range that this piece has.
    fn part(&self, range: &Range<u64>) -> Bytes {
        let index =
            |offset: u64| usize::try_from(offset - self.range.start).expect("it is in memory");
        let end = range.end.min(self.range.end);
        self.content.slice(index(range.start)..index(end))
    }
}

impl Download {
    fn segment(&self, index: usize) -> Segment {
        *self
            .segments
            .get(index)
            .expect("the cursor is in a segment")
    }

    async fn read(&mut self, index: usize, mut range: Range<u64>) -> Result<Bytes> {
        let segment = self.segment(index);
        if range.end > segment.bytes {
            return Err(damaged(&segment.id.name(), "a frame exceeds it"));
        }
        let mut joined = Vec::new();
        while !range.is_empty() {
            let part = self.read_start(index, range.clone()).await?;
            range.start += part.len() as u64;
            if joined.is_empty() && range.is_empty() {
                return Ok(part);
            }
            buffer::extend(&mut joined, &part);
        }
        Ok(joined.into())
    }

    /// Returns at least the first byte of a range.
    async fn read_start(&mut self, index: usize, wanted: Range<u64>) -> Result<Bytes> {
        if let Some(piece) = &self.current
            && piece.has(index, wanted.start)
        {
            return Ok(piece.part(&wanted));
        }
        self.current = None;
        let segment = self.segment(index);
        let piece = match self.take_ahead(index, wanted.start).await {
            Some(piece) => piece,
            // A large value is not kept.
            None if wanted.end - wanted.start > self.piece_bytes => {
                return fetch(&self.requests, segment, wanted).await;
            }
            None => {
                let range = self.piece_range(segment, wanted.start);
                Piece {
                    segment: index,
                    content: fetch(&self.requests, segment, range.clone()).await?,
                    range,
                }
            }
        };
        // Downloads ahead, unless the rest of `wanted` is larger than a piece and so gets a request of its own.
        if piece.range.end == segment.bytes {
            self.prefetch(index + 1, 0);
        } else if wanted.end <= piece.range.end + self.piece_bytes {
            self.prefetch(index, piece.range.end);
        }
        Ok(self.current.insert(piece).part(&wanted))
    }

    /// `None` if the download in the background is for other bytes, or has failed. Its error may be long past.
    async fn take_ahead(&mut self, index: usize, offset: u64) -> Option<Piece<Bytes>> {
        let content = match &mut self.ahead {
            Some(ahead) if ahead.has(index, offset) => (&mut ahead.content).await.ok(),
            _ => None,
        };
        let ahead = self.ahead.take()?;
        Some(Piece {
            segment: ahead.segment,
            range: ahead.range,
            content: content?,
        })
    }

    fn piece_range(&self, segment: Segment, offset: u64) -> Range<u64> {
        offset..segment.bytes.min(offset + self.piece_bytes)
    }

    /// The task ends when its receiver is dropped.
    fn prefetch(&mut self, index: usize, offset: u64) {
        let Some(&segment) = self.segments.get(index) else {
            return;
        };
        let range = self.piece_range(segment, offset);
        let (mut sender, receiver) = oneshot::channel();
        self.ahead = Some(Piece {
            segment: index,
            range: range.clone(),
            content: receiver,
        });
        let requests = Arc::clone(&self.requests);
        self.requests.env.spawn(async move {
            let fetched = tokio::select! {
                biased;
                () = sender.closed() => return,
                fetched = fetch(&requests, segment, range) => fetched,
            };
            if let Ok(bytes) = fetched {
                let _cursor_has_gone = sender.send(bytes);
            }
        });
    }
}

/// Downloads exactly this range.
pub(crate) async fn fetch(
    requests: &Requests,
    segment: Segment,
    range: Range<u64>,
) -> Result<Bytes> {
    let spool = requests.spool.lock().upgrade();
    if let Some(spool) = &spool
        && let Some(bytes) = spool.read(segment.id, range.clone()).await
    {
        return Ok(bytes);
    }
    let name = segment.id.name();
    let bytes = match requests.get_range(&name, range.clone()).await? {
        Some(bytes) if bytes.len() as u64 == range.end - range.start => bytes,
        Some(_) => return Err(damaged(&name, "it is truncated")),
        None => return Err(missing(&name)),
    };
    if let Some(spool) = spool {
        spool.write(segment.id, range.start, bytes.clone()).await;
    }
    Ok(bytes)
}

pub(crate) fn missing(name: &str) -> Error {
    Error::corrupt(format!(
        "the object {name} of the archive is missing: put it back, or restore an earlier point. A running \
        cluster uploads its data again"
    ))
}
