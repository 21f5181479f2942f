//! Restores a backup file or a point in time of an archive. It reads its source twice: first to check all of it, then
//! to write its values. Input from a pipe is copied to a temporary file for this.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};

use super::archive::ArchivedKeys;
use super::file::{Contents, Reader};
use super::load::{Item, load};
use super::merge::Merge;
use super::{STANDARD_STREAM, aside, majority, retry, share, topology_and_time};
use crate::entry::Value;
use crate::task::{Progress, closed};
use crate::{AdminOperation, Bucket, ScanOptions, Store};
use ringkeep_base::error::{Error, Result};
use ringkeep_commands::is_inner_key;
use ringkeep_platform::files;
use ringkeep_ring::{BucketChanges, BucketSettings, Kind, Resolver, RestoreStep, Topology};

/// Bytes of the source that are loaded at a time.
pub(super) const CHUNK_BYTES: u64 = 2 << 20;
/// The share of the progress that the check of the source has.
pub(super) const CHECK_SHARE: f64 = 0.1;

/// The description of a source that a restore has checked.
pub(super) struct Checked {
    /// The buckets to restore.
    pub(super) buckets: Vec<BucketSettings>,
    /// Whether the other buckets of the cluster may have keys.
    pub(super) is_partial: bool,
    /// When the source was taken, in Unix milliseconds.
    pub(super) taken_ms: u64,
    /// Identifies the source in the topology while the restore is unfinished.
    pub(super) checksum: u64,
}

/// The second reading of a source.
pub(super) enum Source {
    File(Box<FileKeys>),
    Archive(Box<ArchivedKeys>),
}

/// The next keys of a source, and how far it has been read.
pub(super) struct Chunk {
    pub(super) items: Vec<Item>,
    /// From 0 to 1.
    pub(super) done: f64,
    /// Names the source for people.
    pub(super) origin: String,
    pub(super) is_last: bool,
}

impl Source {
    /// Reads the next keys.
    async fn next(self, store: &Store, now_ms: u64) -> Result<(Self, Chunk)> {
        Ok(match self {
            Self::File(mut keys) => {
                let read = move || keys.next().map(|chunk| (Self::File(keys), chunk));
                aside(store, read).await?
            }
            Self::Archive(mut keys) => {
                let chunk = keys.next(store, now_ms).await?;
                (Self::Archive(keys), chunk)
            }
        })
    }

    /// Says how to finish the restore that the topology names.
    fn remedy(&self, unfinished: u64) -> String {
        let known = match self {
            Self::File(_) => None,
            Self::Archive(keys) => keys.options_of(unfinished),
        };
        let options = known.unwrap_or_else(|| "the same backup and options".to_owned());
        format!("Repeat the unfinished restore with {options}")
    }
}

/// Drops the values that have expired. With `lww`, the last one takes those along that it hides.
fn drop_expired(items: &mut Vec<Item>, buckets: &[BucketSettings], now_ms: u64) {
    let is_live = |value: &Value| value.expires.is_none_or(|expires| expires > now_ms);
    items.retain_mut(|item| {
        let resolver = buckets.get(item.bucket).map(|bucket| bucket.resolver);
        let is_hidden = resolver == Some(Resolver::Lww) && !item.values.last().is_some_and(is_live);
        item.values.retain(is_live);
        !is_hidden && !item.values.is_empty()
    });
}

/// Turns the checksum of a restore into that of a merge, and back. Only a merge may repeat a merge, because the
/// cluster has newer keys.
pub(super) fn for_merge(checksum: u64) -> u64 {
    !checksum
}

/// See `Store::restore_file`.
pub(super) async fn restore_file(
    store: Store,
    path: PathBuf,
    progress: Progress,
    merges: bool,
) -> Result<()> {
    let limits = store.default_bucket();
    let reported = progress.clone();
    let keys = aside(&store, move || check_file(&path, &limits, &reported)).await?;
    let checked = Checked {
        buckets: keys.contents.buckets.clone(),
        is_partial: false,
        taken_ms: keys.contents.taken_ms,
        checksum: keys.contents.checksum.ok_or_else(changed)?,
    };
    let source = Source::File(Box::new(keys));
    restore(&store, &checked, source, &progress, merges).await
}

/// Creates the buckets of a source, and loads its keys.
pub(super) async fn restore(
    store: &Store,
    checked: &Checked,
    source: Source,
    progress: &Progress,
    merges: bool,
) -> Result<()> {
    let (topology, now_ms) = topology_and_time(store).await?;
    check_buckets(&checked.buckets, &topology)?;
    // An interrupted restore may be repeated: loading a key twice does no harm.
    if !merges && !topology.restoring.contains(&checked.checksum) {
        let remedy = topology
            .restoring
            .first()
            .map(|other| source.remedy(*other));
        check_empty(store, &topology, checked, remedy.as_deref()).await?;
    }
    let checksum = if merges {
        for_merge(checked.checksum)
    } else {
        checked.checksum
    };
    let announce = |step| {
        let taken_ms = checked.taken_ms;
        retry(store, move || {
            store.run(AdminOperation::Restoring {
                checksum,
                step,
                taken_ms,
            })
        })
    };
    let is_repeated = topology.restoring.contains(&checksum);
    if is_repeated {
        announce(RestoreStep::Repeat).await?;
    } else {
        announce(RestoreStep::Begin).await?;
    }
    let restored = async {
        for bucket in &checked.buckets {
            if !merges || topology.bucket_named(&bucket.name).is_none() {
                retry(store, || store.run(bucket_operation(bucket, &topology))).await?;
            }
        }
        // Beside a partial restore, the application may run. A lock that it takes or a key that it writes must stay.
        let keeps_keys = merges || checked.is_partial;
        let merge = keeps_keys.then(|| Merge::new(is_repeated));
        load_all(store, checked, source, progress, merge, now_ms).await?;
        announce(RestoreStep::End).await
    };
    restored.await.map_err(|error| error.maybe_applied_if(true))
}

/// Loads the keys of a source.
async fn load_all(
    store: &Store,
    checked: &Checked,
    mut source: Source,
    progress: &Progress,
    mut merge: Option<Merge>,
    now_ms: u64,
) -> Result<()> {
    let mut keys = 0;
    loop {
        let (rest, mut chunk) = source.next(store, now_ms).await?;
        source = rest;
        drop_expired(&mut chunk.items, &checked.buckets, now_ms);
        load(store, &checked.buckets, &chunk.items, merge.as_mut()).await?;
        keys += chunk.items.len();
        let done = CHECK_SHARE + (1.0 - CHECK_SHARE) * chunk.done;
        progress.set(done, format!("{keys} keys from {}", chunk.origin));
        if chunk.is_last {
            return Ok(());
        }
    }
}

/// Checks that a key and its values are within the limits of the store.
pub(super) fn check_sizes(limits: &Bucket, key: &[u8], values: &[Value]) -> Result<()> {
    if !is_inner_key(key) {
        limits.check_key(key)?;
    }
    values
        .iter()
        .try_for_each(|value| limits.check_value(&value.bytes))
}

fn changed() -> Error {
    Error::corrupt("the backup has changed during the restore")
}

/// Reads the whole input. Returns a reader at the start of the same bytes.
fn check_file(path: &Path, limits: &Bucket, progress: &Progress) -> Result<FileKeys> {
    let fault = |error| Error::io(path.display(), error);
    let opened = if path == Path::new(STANDARD_STREAM) {
        files::duplicate(&io::stdin())
    } else if path.is_dir() {
        let text = format!(
            "{} is a directory: give the file of a backup",
            path.display()
        );
        return Err(Error::invalid(text));
    } else {
        File::open(path)
    };
    let mut file = opened.map_err(fault)?;
    let length = files::regular_length(&file).map_err(fault)?;
    let is_seekable = length.is_some() && file.stream_position().map_err(fault)? == 0;
    let copy = if is_seekable {
        None
    } else {
        Some(temporary_file(limits.env().random())?)
    };
    let mut reader = Reader::new(BufReader::with_capacity(
        1 << 16,
        Tee {
            input: &file,
            copy: copy.as_ref(),
        },
    ));
    let mut reported = 0;
    while let Some((key, values)) = reader.next()? {
        // The checksum is not known yet, so this may be damage, too.
        let at =
            |error: Error| Error::invalid(format!("line {}: {}", reader.line, error.message()));
        check_sizes(limits, &key, &values).map_err(at)?;
        if reader.bytes - reported >= CHUNK_BYTES {
            reported = reader.bytes;
            let done = match length {
                Some(length) if is_seekable => share(reported, length),
                _ => 0.0,
            };
            progress.set(CHECK_SHARE * done, format!("{reported} bytes are checked"));
            if progress.has_ended() {
                return Err(closed());
            }
        }
    }
    let Reader {
        contents, bytes, ..
    } = reader;
    let mut file = copy.unwrap_or(file);
    file.rewind().map_err(fault)?;
    Ok(FileKeys {
        reader: Reader::new(BufReader::new(file)),
        contents,
        bytes,
    })
}

/// Creates a file without a name, which disappears even if this process is killed.
fn temporary_file(unique: u64) -> Result<File> {
    let path = std::env::temp_dir().join(format!("ringkeep-{unique:016x}"));
    let file = files::create_private(&path);
    file.and_then(|file| fs::remove_file(&path).map(|()| file))
        .map_err(|error| Error::io(path.display(), error))
}

/// Copies the input while it is read.
struct Tee<'a> {
    input: &'a File,
    copy: Option<&'a File>,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        if let Some(copy) = &mut self.copy {
            let fault = |error: io::Error| {
                io::Error::new(error.kind(), format!("its copy in TMPDIR: {error}"))
            };
            copy.write_all(buffer.split_at(read).0).map_err(fault)?;
        }
        Ok(read)
    }
}

/// Checks that all buckets of a backup can be created here, before any is.
///
/// # Errors
/// The same as for the creation of a bucket.
fn check_buckets<'a>(
    buckets: impl IntoIterator<Item = &'a BucketSettings>,
    here: &Topology,
) -> Result<()> {
    let mut trial = here.clone();
    for settings in buckets {
        match trial.bucket_named(&settings.name) {
            None => trial = trial.next().with_bucket(settings.clone())?,
            Some(known) if known.kind != settings.kind => {
                return Err(Error::invalid(format!(
                    "bucket {:?} is {} here and {} in the backup: drop it. For the default bucket, create the \
                    new cluster with the setting kind={}",
                    settings.name,
                    known.kind.as_str(),
                    settings.kind.as_str(),
                    settings.kind.as_str()
                )));
            }
            Some(known) if known.colocated != settings.colocated => {
                let name = &settings.name;
                return Err(Error::invalid(format!(
                    "bucket {name:?} is colocated either here or in the backup, but not in both: drop it"
                )));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Checks that the cluster has no keys, or none in the buckets of a partial restore. `unfinished` says how to finish
/// another restore, if there is one.
async fn check_empty(
    store: &Store,
    topology: &Topology,
    checked: &Checked,
    unfinished: Option<&str>,
) -> Result<()> {
    let scope = if checked.is_partial {
        "bucket"
    } else {
        "cluster"
    };
    let remedy = match unfinished {
        Some(remedy) => remedy,
        None if checked.is_partial => "Empty it, or keep its keys with --merge",
        None => "Create a new cluster, or keep its keys with --merge",
    };
    for bucket in topology.buckets.values() {
        let is_restored = checked.buckets.iter().any(|own| own.name == bucket.name);
        if checked.is_partial && !is_restored {
            continue;
        }
        let first = || async {
            let options = ScanOptions {
                limit: Some(1),
                read: majority(bucket.kind),
                ..ScanOptions::default()
            };
            store
                .bucket(&bucket.name)
                .scan(options)
                .with_collections()
                .next()
                .await
        };
        // The record of an empty queue stays for an hour.
        let queues = || async { store.bucket(&bucket.name).queues(u64::MAX).await };
        let queues = if bucket.kind == Kind::Strong {
            retry(store, queues).await?
        } else {
            Vec::new()
        };
        if let Some((name, _)) = queues
            .iter()
            .find(|(_, jobs)| jobs.waiting + jobs.claimed + jobs.dead > 0)
        {
            return Err(Error::invalid(format!(
                "bucket {:?} already has jobs (queue {name:?}): restore needs an empty {scope}. {remedy}. \
                A clear leaves jobs: remove them with delete_queue",
                bucket.name
            )));
        }
        if let Some(key) = retry(store, first).await?.map(|item| item.key) {
            return Err(Error::invalid(format!(
                "bucket {:?} already has data (key {:?}): restore needs an empty {scope}. {remedy}",
                bucket.name, key
            )));
        }
    }
    Ok(())
}

/// Creates a bucket of the backup. An existing one keeps its replicas and levels.
fn bucket_operation(bucket: &BucketSettings, topology: &Topology) -> AdminOperation {
    if topology.bucket_named(&bucket.name).is_none() {
        return AdminOperation::CreateBucket(bucket.clone());
    }
    let resolver = Some(bucket.resolver);
    let ttl_ms = Some(bucket.ttl_ms.unwrap_or(0));
    let changes = BucketChanges {
        resolver,
        ttl_ms,
        local_reads: Some(bucket.local_reads),
        scripts: Some(bucket.scripts),
        ..BucketChanges::default()
    };
    AdminOperation::AlterBucket {
        name: bucket.name.clone(),
        changes,
    }
}

/// The second reading of a file.
pub(super) struct FileKeys {
    reader: Reader<BufReader<File>>,
    /// The result of the first reading.
    contents: Contents,
    /// The size of the file.
    bytes: u64,
}

impl FileKeys {
    /// Reads the next keys, without discarded ones.
    fn next(&mut self) -> Result<Chunk> {
        let reader = &mut self.reader;
        let mut items = Vec::new();
        let end = reader.bytes + CHUNK_BYTES;
        while reader.bytes < end
            && let Some((key, values)) = reader.next()?
        {
            if !self.contents.is_discarded(reader.line) {
                items.push(Item {
                    bucket: reader.contents.buckets.len() - 1,
                    key,
                    values,
                });
            }
        }
        let is_last = reader.contents.checksum.is_some();
        if is_last && reader.contents.checksum != self.contents.checksum {
            return Err(changed());
        }
        Ok(Chunk {
            items,
            done: share(reader.bytes, self.bytes),
            origin: format!("{} bytes", reader.bytes),
            is_last,
        })
    }
}
