//! Restores a backup file. It reads the file twice: first to check all of it, then to write its values. Input from a
//! pipe is copied to a temporary file for this.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file::{Contents, Reader};
use super::load::{Item, load};
use super::merge::Merge;
use super::{STANDARD_STREAM, aside, majority, retry, share, topology_and_time};
use crate::task::{Progress, closed};
use crate::{AdminOperation, Bucket, ScanOptions, Store};
use ringkeep_base::error::{Error, Result};
use ringkeep_commands::is_inner_key;
use ringkeep_ring::{BucketChanges, BucketSettings, Kind, Topology};

/// Bytes of the file that are loaded at a time.
const CHUNK_BYTES: u64 = 2 << 20;
/// The share of the progress that the check of the file has.
const CHECK_SHARE: f64 = 0.1;

/// See `Store::restore_file`.
pub(super) async fn restore(
    store: Store,
    path: PathBuf,
    progress: Progress,
    mut merge: Option<Merge>,
) -> Result<()> {
    let limits = store.default_bucket();
    let reported = progress.clone();
    let (file, contents, bytes) =
        aside(&store, move || check_file(&path, &limits, &reported)).await?;
    let (topology, now_ms) = topology_and_time(&store).await?;
    check_buckets(&contents.buckets, &topology)?;
    // An interrupted restore may be repeated: loading a key twice does no harm.
    if merge.is_none() && topology.restoring != contents.checksum {
        check_empty(&store, &topology).await?;
    }
    let checksum = contents.checksum;
    let taken_ms = contents.taken_ms;
    retry(&store, || {
        store.run(AdminOperation::Restoring { checksum, taken_ms })
    })
    .await?;
    for bucket in &contents.buckets {
        if merge.is_none() || topology.bucket_named(&bucket.name).is_none() {
            retry(&store, || store.run(bucket_operation(bucket, &topology))).await?;
        }
    }
    let contents = Arc::new(contents);
    let mut reader = Reader::new(BufReader::new(file));
    let mut keys = 0;
    while reader.contents.checksum.is_none() {
        let known = Arc::clone(&contents);
        let (rest, items) = aside(&store, move || read_chunk(reader, &known, now_ms)).await?;
        reader = rest;
        load(&store, &contents.buckets, &items, merge.as_mut()).await?;
        keys += items.len();
        let done = CHECK_SHARE + (1.0 - CHECK_SHARE) * share(reader.bytes, bytes);
        progress.set(done, format!("{keys} keys from {} bytes", reader.bytes));
    }
    if reader.contents.checksum != checksum {
        return Err(changed());
    }
    retry(&store, || {
        store.run(AdminOperation::Restoring {
            checksum: None,
            taken_ms,
        })
    })
    .await
}

fn changed() -> Error {
    Error::corrupt("the backup has changed during the restore")
}

/// Reads the whole input. Returns a file at the start of the same bytes, their contents and their number.
fn check_file(path: &Path, limits: &Bucket, progress: &Progress) -> Result<(File, Contents, u64)> {
    let fault = |error| Error::io(path.display(), error);
    let opened = if path == Path::new(STANDARD_STREAM) {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    };
    let mut file = opened.map_err(fault)?;
    let metadata = file.metadata().map_err(fault)?;
    if metadata.is_dir() {
        let text = format!(
            "{} is a directory: give the file of a backup",
            path.display()
        );
        return Err(Error::invalid(text));
    }
    let is_seekable = metadata.is_file() && file.stream_position().map_err(fault)? == 0;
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
        if !is_inner_key(&key) {
            limits.check_key(&key).map_err(at)?;
        }
        for value in &values {
            limits.check_value(&value.bytes).map_err(at)?;
        }
        if reader.bytes - reported >= CHUNK_BYTES {
            reported = reader.bytes;
            let done = if is_seekable {
                share(reported, metadata.len())
            } else {
                0.0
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
    Ok((file, contents, bytes))
}

/// Creates a file without a name, which disappears even if this process is killed.
fn temporary_file(unique: u64) -> Result<File> {
    let path = std::env::temp_dir().join(format!("ringkeep-{unique:016x}"));
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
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
                    "bucket {:?} is {} here and {} in the backup: create the new cluster with the setting \
                    kind={}",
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

async fn check_empty(store: &Store, topology: &Topology) -> Result<()> {
    for bucket in topology.buckets.values() {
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
                "bucket {:?} already has jobs (queue {name:?}): restore needs an empty cluster. Create a new one, or add --merge",
                bucket.name
            )));
        }
        if let Some(key) = retry(store, first).await?.map(|item| item.key) {
            let remedy = match topology.restoring {
                Some(_) => "Repeat the unfinished restore with the same backup",
                None => "Create a new cluster, or keep its keys with --merge",
            };
            return Err(Error::invalid(format!(
                "bucket {:?} already has data (key {:?}): restore needs an empty cluster. {remedy}",
                bucket.name, key
            )));
        }
    }
    Ok(())
}

/// Creates a bucket of the backup. An existing one gets the settings that decide which values are visible.
fn bucket_operation(bucket: &BucketSettings, topology: &Topology) -> AdminOperation {
    if topology.bucket_named(&bucket.name).is_none() {
        return AdminOperation::CreateBucket(bucket.clone());
    }
    let resolver = Some(bucket.resolver);
    let ttl_ms = Some(bucket.ttl_ms.unwrap_or(0));
    let changes = BucketChanges {
        resolver,
        ttl_ms,
        scripts: Some(bucket.scripts),
        ..BucketChanges::default()
    };
    AdminOperation::AlterBucket {
        name: bucket.name.clone(),
        changes,
    }
}

type FileReader = Reader<BufReader<File>>;

/// Reads the next keys, without discarded ones and without values that have expired.
fn read_chunk(
    mut reader: FileReader,
    contents: &Contents,
    now_ms: u64,
) -> Result<(FileReader, Vec<Item>)> {
    let mut items = Vec::new();
    let end = reader.bytes + CHUNK_BYTES;
    while reader.bytes < end
        && let Some((key, mut values)) = reader.next()?
    {
        values.retain(|value| value.expires.is_none_or(|expires| expires > now_ms));
        if !values.is_empty() && !contents.is_discarded(reader.line) {
            items.push(Item {
                bucket: reader.contents.buckets.len() - 1,
                key,
                values,
            });
        }
    }
    Ok((reader, items))
}
