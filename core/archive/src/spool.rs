//! Keeps downloaded parts of segments in a file, so that a restore can check and load them with one download.
//! The file has no name, so it disappears even if the process is killed. If it fails or is full, parts are downloaded again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ringkeep_base::buffer;

use crate::Archive;
use crate::segment::SegmentId;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::sync::Mutex;
use ringkeep_platform::files;

/// The file takes at most one part in this many of its disk's free space. The restored data may need the rest.
const FREE_SPACE_PART: u64 = 4;

/// The downloads of an archive. They are kept until this is dropped.
#[derive(Debug)]
pub struct Spool {
    env: Env,
    file: File,
    bytes_max: u64,
    index: Mutex<Index>,
}

#[derive(Default, Debug)]
struct Index {
    /// The place of each part in the file, by its segment and its offset there.
    parts: BTreeMap<(SegmentId, u64), Range<u64>>,
    bytes: u64,
}

impl Archive {
    /// Keeps the following downloads in this directory. `None` if the archive is on this machine, or the directory fails.
    pub fn keep_downloads(&self, directory: &Path) -> BoxFuture<'_, Option<Arc<Spool>>> {
        let directory = directory.to_owned();
        Box::pin(async move {
            self.requests.objects.received_bytes()?;
            let env = self.requests.env.clone();
            let path = directory.join(format!(".ringkeep-{:016x}", env.random()));
            let create = move || {
                let file = files::create_private(&path).ok()?;
                fs::remove_file(&path).ok()?;
                Some((file, files::disk_space(&directory)?.free))
            };
            let (file, free) = env.aside(create).await??;
            let spool = Arc::new(Spool {
                env,
                file,
                bytes_max: free / FREE_SPACE_PART,
                index: Mutex::default(),
            });
            *self.requests.spool.lock() = Arc::downgrade(&spool);
            Some(spool)
        })
    }
}

impl Spool {
    /// `None` unless the file has all of this range.
    pub(crate) async fn read(
        self: &Arc<Self>,
        segment: SegmentId,
        range: Range<u64>,
    ) -> Option<Bytes> {
        let places = self.index.lock().find(segment, range)?;
        let spool = Arc::clone(self);
        let read = move || {
            let mut bytes = Vec::new();
            for place in places {
                let start = bytes.len();
                let length = usize::try_from(place.end - place.start).ok()?;
                buffer::reserve(&mut bytes, length);
                bytes.resize(start + length, 0);
                files::read_exact_at(&spool.file, bytes.get_mut(start..)?, place.start).ok()?;
            }
            Some(Bytes::from(bytes))
        };
        self.env.aside(read).await?
    }

    pub(crate) async fn write(self: &Arc<Self>, segment: SegmentId, offset: u64, bytes: Bytes) {
        let Some(place) = self
            .index
            .lock()
            .allocate(bytes.len() as u64, self.bytes_max)
        else {
            return;
        };
        let spool = Arc::clone(self);
        let write = move || {
            if files::write_all_at(&spool.file, &bytes, place.start).is_ok() {
                spool.index.lock().parts.insert((segment, offset), place);
            }
        };
        self.env.aside(write).await;
    }
}

impl Index {
    fn allocate(&mut self, bytes: u64, bytes_max: u64) -> Option<Range<u64>> {
        let place = self.bytes..self.bytes + bytes;
        if place.end > bytes_max {
            return None;
        }
        self.bytes = place.end;
        Some(place)
    }

    /// The places in the file that together have a range of a segment.
    fn find(&self, segment: SegmentId, mut range: Range<u64>) -> Option<Vec<Range<u64>>> {
        let mut places = Vec::new();
        while !range.is_empty() {
            let ((_, offset), part) = self
                .parts
                .range((segment, 0)..=(segment, range.start))
                .next_back()?;
            let start = part.start + (range.start - offset);
            let end = part.end.min(start + (range.end - range.start));
            if start >= end {
                return None;
            }
            range.start += end - start;
            places.push(start..end);
        }
        Some(places)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_found_across_parts_but_not_across_a_gap() {
        let segment = |random| SegmentId {
            clock_ms: 1,
            random,
        };
        let mut index = Index::default();
        for (offset, bytes) in [(10, 5), (0, 10), (20, 5)] {
            let place = index.allocate(bytes, 20).unwrap();
            index.parts.insert((segment(1), offset), place);
        }
        assert_eq!(index.allocate(1, 20), None);
        assert_eq!(index.find(segment(1), 8..13), Some(vec![13..15, 0..3]));
        assert_eq!(index.find(segment(1), 12..22), None);
        assert_eq!(index.find(segment(2), 0..1), None);
    }
}
