//! Objects as the files of a directory (`file://`). A write is a synced *draft* that is renamed. The version of a file
//! is the hash of its content.
//!
//! A writer deletes all other drafts of its object before it checks its condition. So of two writers, one either fails
//! to rename, or sees the other's file. A lock lets them take turns, and can be broken if its holder is paused.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use ring::digest::{SHA256, digest};
use ringkeep_base::buffer;
use xxhash_rust::xxh3::xxh3_128;

use crate::envelope::HEAD;
use crate::probe::scratch_name;
use crate::segment::SEGMENTS;
use crate::{Condition, Object, ObjectVersion, Objects, Put};
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hex;
use ringkeep_platform::files::{inherit_owner, open_directory, path_of_url, rename, unlock};

const LOCK: &str = "lock";
/// A write polls for the lock, and breaks it after two seconds.
const LOCK_POLL: Duration = Duration::from_millis(2);
const LOCK_POLLS_MAX: usize = 1_000;

#[derive(Debug)]
pub(crate) struct Directory {
    env: Env,
    files: Arc<Files>,
}

#[derive(Debug)]
struct Files {
    root: PathBuf,
    /// Whether the directory has been an archive. If it is gone or empty then, its volume may be unmounted.
    was_present: AtomicBool,
}

impl Directory {
    /// Takes the part of a URL after `file://`.
    pub(crate) fn open(location: &str, env: &Env) -> Result<Self> {
        let path = location.strip_prefix("localhost").unwrap_or(location);
        let refusal = || {
            Error::invalid(
                "the URL of the archive is no absolute path: write it as file:///var/lib/archive, or on Windows as \
                file:///C:/archive",
            )
        };
        if path.contains(['?', '#']) {
            return Err(refusal());
        }
        let decoded = percent_decode_str(path).decode_utf8().ok();
        let root = decoded
            .as_deref()
            .and_then(path_of_url)
            .ok_or_else(refusal)?;
        Ok(Self::at(root.to_owned(), env))
    }

    pub(crate) fn at(root: PathBuf, env: &Env) -> Self {
        let files = Files {
            root,
            was_present: AtomicBool::new(false),
        };
        Self {
            env: env.clone(),
            files: Arc::new(files),
        }
    }

    /// Runs blocking work on the file or directory with this name.
    fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Files, &Path) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        let files = Arc::clone(&self.files);
        let path = files.root.join(name);
        let checked = move || {
            let result = files.check_present().and_then(|()| work(&files, &path));
            let result = result.and_then(|value| files.check_present().map(|()| value));
            result.map_err(|error| convert(&path, error))
        };
        Box::pin(async move {
            let result = self.env.aside(checked).await;
            result.ok_or_else(|| Error::new(ErrorKind::Closed, "the runtime has ended"))?
        })
    }
}

impl Objects for Directory {
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Object>>> {
        self.run(name, |_, path| {
            let content = unless_absent(fs::read(path))?;
            Ok(content.map(|content| Object {
                version: version_of(&content),
                bytes: content.into(),
            }))
        })
    }

    fn get_range<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        self.run(name, move |_, path| {
            let Some(mut file) = unless_absent(File::open(path))? else {
                return Ok(None);
            };
            let end = range.end.min(file.metadata()?.len());
            let length = end.saturating_sub(range.start);
            let mut content = buffer::with_capacity(usize::try_from(length).unwrap_or(0));
            file.seek(SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut content)?;
            Ok(Some(content.into()))
        })
    }

    fn put<'a>(
        &'a self,
        name: &'a str,
        bytes: Bytes,
        condition: Condition,
    ) -> BoxFuture<'a, Result<Put>> {
        let draft = self.files.root.join(draft_name(&self.env, name));
        self.run(name, move |files, path| {
            create_directories(parent(path))?;
            create_directories(parent(&draft))?;
            ringkeep_platform::files::fill_standard_streams();
            let file = File::create_new(&draft)?;
            inherit_owner(&draft);
            let renamed =
                write_synced(file, &bytes).and_then(|()| files.rename_if(&draft, path, &condition));
            if !matches!(renamed, Ok(true)) {
                let _left_to_the_collector = fs::remove_file(&draft);
            }
            if renamed? {
                Ok(Put::Stored(version_of(&bytes)))
            } else {
                Ok(Put::Refused)
            }
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        let prefix = directory.to_owned();
        self.run(directory, move |_, path| {
            let mut names = Vec::new();
            for entry in unless_absent(fs::read_dir(path))?.into_iter().flatten() {
                names.push(format!("{prefix}/{}", entry?.file_name().display()));
            }
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.run(name, |_, path| {
            unless_absent(fs::remove_file(path)).map(drop)
        })
    }
}

impl Files {
    /// Notes whether the directory is an archive now. Fails if it was one, and no longer is. The lock proves nothing,
    /// because any probe leaves one, also in a bare mount point.
    fn check_present(&self) -> io::Result<()> {
        let was_present = self.was_present.load(Ordering::Acquire);
        if self.root.join(HEAD).try_exists()? || self.root.join(SEGMENTS).try_exists()? {
            self.was_present.store(true, Ordering::Release);
        } else if was_present {
            return Err(io::Error::other(
                "the directory of the archive has disappeared. Mount it again",
            ));
        }
        Ok(())
    }

    /// Returns whether the condition held, and no other writer came between.
    fn rename_if(&self, draft: &Path, path: &Path, condition: &Condition) -> io::Result<bool> {
        let _lock = Lock::take(&self.root.join(LOCK))?;
        if !draft.try_exists()? || !holds(condition, path)? {
            return Ok(false);
        }
        delete_other_drafts(draft)?;
        if !holds(condition, path)? || unless_absent(rename(draft, path))?.is_none() {
            return Ok(false);
        }
        open_directory(parent(path))?.sync_all()?;
        Ok(true)
    }
}

/// A unique name, whose extension stands for the object.
pub(crate) fn draft_name(env: &Env, object: &str) -> String {
    let hash = digest(&SHA256, object.as_bytes());
    format!("{}.{}", scratch_name(env), hex::encode(hash.as_ref()))
}

fn delete_other_drafts(own: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent(own))? {
        let other = entry?.path();
        if other != own && other.extension() == own.extension() {
            unless_absent(fs::remove_file(other))?;
        }
    }
    Ok(())
}

fn holds(condition: &Condition, path: &Path) -> io::Result<bool> {
    Ok(match condition {
        Condition::Absent => !path.try_exists()?,
        Condition::Version(version) => {
            unless_absent(fs::read(path))?.is_some_and(|old| version_of(&old) == *version)
        }
    })
}

struct Lock(File);

impl Lock {
    fn take(path: &Path) -> io::Result<Self> {
        if let Some(lock) = Self::wait_for(path)? {
            return Ok(lock);
        }
        unless_absent(fs::remove_file(path))?;
        Self::wait_for(path)?
            .ok_or_else(|| io::Error::other("other processes keep the archive locked"))
    }

    fn wait_for(path: &Path) -> io::Result<Option<Self>> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        inherit_owner(path);
        for _ in 0..LOCK_POLLS_MAX {
            match file.try_lock() {
                Ok(()) => return Ok(Some(Self(file))),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_POLL),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Ok(None)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough if a forked child has inherited it.
        let _released_on_close = unlock(&self.0);
    }
}

fn write_synced(mut file: File, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Creates a directory and its parents, so that they survive a power loss.
fn create_directories(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }
    create_directories(parent(path))?;
    fs::create_dir_all(path)?;
    inherit_owner(path);
    open_directory(parent(path))?.sync_all()
}

fn version_of(content: &[u8]) -> ObjectVersion {
    ObjectVersion {
        e_tag: Some(hex::encode(&xxh3_128(content).to_le_bytes())),
        version: None,
    }
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn convert(path: &Path, error: io::Error) -> Error {
    let context = format!("cannot use {}", path.display());
    let kind = match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            ErrorKind::Unauthorized
        }
        io::ErrorKind::NotADirectory => ErrorKind::InvalidArgument,
        _ => return Error::io(context, error),
    };
    Error::new(kind, format!("{context}: {error}")).with_source(error)
}
