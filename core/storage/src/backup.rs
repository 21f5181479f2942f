//! Backups: a checkpoint of one node's engine, with a manifest of all files, their sizes and checksums. If a
//! file is missing or differs, the backup is rejected with the name of the file and the failed check.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{ErrorKind as IoErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::disk;
use super::unreadable::is_unreadable;
use ringkeep_base::CollectMap;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::versions::RELEASE;

/// Prefix of the temporary folders that a restore creates in the node's data directory.
pub const RESTORING: &str = "ringkeep-restore-";
/// Manifest file. Written last; without it a directory is not a backup.
const MANIFEST: &str = "MANIFEST";
/// Folder of the engine's files.
const DATA: &str = "data";
/// Format name and version, the first field of a manifest.
const FORMAT: &str = "ringkeep backup 1";
/// Maximum manifest size in bytes: the largest topology and a million files.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;
/// Bytes read at a time.
const CHUNK: usize = 1 << 20;

/// Description of a backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Manifest {
    /// `ringkeep backup 1`.
    pub format: String,
    /// Ringkeep version that made the backup.
    pub version: String,
    /// Cluster id in hexadecimal.
    pub cluster: String,
    /// Number of the node.
    pub node: u32,
    /// Stable id of the node.
    pub id: String,
    /// Time of the backup by the node's clock, in Unix milliseconds.
    pub taken_ms: u64,
    /// The node's hybrid logical clock after the checkpoint. All copy numbers of the node are lower.
    pub clock: u64,
    /// The topology in its wire encoding, in hexadecimal.
    pub topology: String,
    /// All files below `data`, sorted by path.
    pub files: Vec<FileSum>,
}

/// Path, size and checksum of a file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct FileSum {
    /// Path relative to the backup directory.
    pub path: String,
    /// Size in bytes.
    pub bytes: u64,
    /// The xxh3-128 checksum in hexadecimal.
    pub xxh3: String,
}

impl Manifest {
    /// Creates a manifest without files, for this version of Ringkeep.
    #[must_use]
    pub fn new(
        cluster: String,
        node: u32,
        id: String,
        taken_ms: u64,
        clock: u64,
        topology: &[u8],
    ) -> Self {
        Self {
            format: FORMAT.to_owned(),
            version: RELEASE.to_owned(),
            cluster,
            node,
            id,
            taken_ms,
            clock,
            topology: hex(topology),
            files: Vec::new(),
        }
    }

    /// Decodes the topology bytes.
    ///
    /// # Errors
    /// `Corruption` if the text is not hexadecimal.
    pub fn topology(&self) -> Result<Vec<u8>> {
        let digit = |byte: u8| {
            char::from(byte)
                .to_digit(16)
                .and_then(|digit| u8::try_from(digit).ok())
        };
        let pair = |pair: &[u8]| match pair {
            [high, low] => Some(digit(*high)? << 4 | digit(*low)?),
            _ => None,
        };
        let bytes: Option<Vec<u8>> = self.topology.as_bytes().chunks(2).map(pair).collect();
        bytes.ok_or_else(|| {
            Error::corrupt("the topology in the backup's manifest is not hexadecimal")
        })
    }

    /// Writes the manifest, which completes the backup. Durable on return.
    ///
    /// # Errors
    /// `Io`, `StorageFull`.
    pub fn write(&self, directory: &Path) -> Result<()> {
        let json = serde_json::to_string_pretty(self)
            .map_err(|error| Error::invalid(error.to_string()))?;
        let text = format!(
            "{json}\nxxh3 {}\n",
            hex(&xxh3_128(json.as_bytes()).to_be_bytes())
        );
        let path = directory.join(MANIFEST);
        let written = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .and_then(|mut file| {
                file.write_all(text.as_bytes())?;
                file.sync_all()
            });
        written.map_err(|error| Error::io(path.display(), error))?;
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(|error| Error::io(directory.display(), error))
    }

    /// Reads and verifies the manifest, but not the files that it lists.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no manifest, `Corruption` if it is damaged, `VersionMismatch`, `Io`.
    pub fn read(directory: &Path) -> Result<Self> {
        let path = directory.join(MANIFEST);
        let damaged = |what: &str| Error::corrupt(format!("{} is damaged: {what}", path.display()));
        let length = match fs::metadata(&path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == IoErrorKind::NotFound => {
                let text = format!(
                    "{} is not a backup: it has no {MANIFEST}. Give the directory of a finished backup",
                    directory.display()
                );
                return Err(Error::invalid(text));
            }
            Err(error) => return Err(Error::io(path.display(), error)),
        };
        if length > MANIFEST_BYTES_MAX {
            return Err(damaged("it is too long"));
        }
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == IoErrorKind::InvalidData => {
                return Err(damaged("it is not text"));
            }
            Err(error) => return Err(Error::io(path.display(), error)),
        };
        let parts = text
            .strip_suffix('\n')
            .and_then(|text| text.rsplit_once("\nxxh3 "));
        let Some((json, sum)) = parts else {
            return Err(damaged("its checksum is missing"));
        };
        if hex(&xxh3_128(json.as_bytes()).to_be_bytes()) != sum {
            return Err(damaged("its checksum differs"));
        }
        let manifest: Self =
            serde_json::from_str(json).map_err(|error| damaged(&error.to_string()))?;
        if manifest.format != FORMAT {
            let text = format!(
                "{} has the format {:?}, not {FORMAT:?}: restore it with the release that made it",
                path.display(),
                manifest.format
            );
            return Err(Error::new(ErrorKind::VersionMismatch, text));
        }
        let inside = |path: &str| {
            let mut parts = Path::new(path).components();
            parts.next() == Some(Component::Normal(DATA.as_ref()))
                && parts.all(|part| matches!(part, Component::Normal(_)))
        };
        match manifest.files.iter().find(|file| !inside(&file.path)) {
            Some(file) => Err(damaged(&format!(
                "it lists {:?}, which is not a data file",
                file.path
            ))),
            None => Ok(manifest),
        }
    }

    /// Total size of all files in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

/// Directory of the engine in a backup.
#[must_use]
pub fn data_of(directory: &Path) -> PathBuf {
    directory.join(DATA)
}

/// Creates the directory of a backup. An existing directory must be empty.
///
/// # Errors
/// `InvalidArgument` if the directory is not empty, `Io`.
pub fn prepare(directory: &Path) -> Result<()> {
    ringkeep_base::settings::check_path("the backup directory", directory)?;
    let fault = |error| {
        Error::io(
            format_args!("backup directory {}", directory.display()),
            error,
        )
    };
    match fs::read_dir(directory) {
        Ok(mut entries) => match entries.next() {
            None => Ok(()),
            Some(_) => Err(Error::invalid(format!(
                "{} is not empty: a backup needs an empty directory",
                directory.display()
            ))),
        },
        Err(error) if error.kind() == IoErrorKind::NotFound => DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(fault),
        Err(error) => Err(fault(error)),
    }
}

/// Deletes a backup that was not completed. Its directory stays.
pub fn discard(directory: &Path) {
    // A file that cannot be deleted only takes space: without a manifest, this is no backup.
    let _missing = fs::remove_file(directory.join(MANIFEST));
    let _missing = fs::remove_dir_all(data_of(directory));
}

/// Lists all files below `data` with their sizes, sorted by path.
///
/// # Errors
/// `Io`.
pub fn list(directory: &Path) -> Result<Vec<(String, u64)>> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::from(DATA)];
    while let Some(folder) = folders.pop() {
        let path = directory.join(&folder);
        let fault = |error| Error::io(path.display(), error);
        for entry in fs::read_dir(&path).map_err(fault)? {
            let entry = entry.map_err(fault)?;
            let name = folder.join(entry.file_name());
            let kind = entry.metadata().map_err(fault)?;
            if kind.is_dir() {
                folders.push(name);
            } else {
                found.push((name.to_string_lossy().into_owned(), kind.len()));
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Compares the copied tables with the checksums from when they were written. So a table that was damaged
/// before the backup is detected.
///
/// # Errors
/// `Corruption` naming the table, `Io`.
pub fn check_tables(directory: &Path, files: &[FileSum]) -> Result<()> {
    // A map, because large nodes have tens of thousands of files.
    let sums: BTreeMap<&Path, &str> = files
        .iter()
        .map(|file| (Path::new(&file.path), file.xxh3.as_str()))
        .collect_map();
    for (table, checksum) in disk::tables_in(&data_of(directory))? {
        let path = Path::new(DATA).join(table);
        let sum = hex(&checksum.to_be_bytes());
        if sums.get(path.as_path()) != Some(&sum.as_str()) {
            let text = format!(
                "{} differs from what this node wrote: its disk is damaged. Back up another node, and check \
                the disk",
                path.display()
            );
            return Err(Error::corrupt(text));
        }
    }
    Ok(())
}

/// Computes the checksum of a file in steps, so that the caller can pause between them.
pub struct Summing {
    path: PathBuf,
    name: String,
    file: File,
    hash: Xxh3,
    bytes: u64,
    chunk: Vec<u8>,
}

impl std::fmt::Debug for Summing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Summing")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl Summing {
    /// Opens a file of a backup.
    ///
    /// # Errors
    /// `Corruption` if the file is missing, `Io`.
    pub fn begin(directory: &Path, name: &str) -> Result<Self> {
        let path = directory.join(name);
        let file = File::open(&path).map_err(|error| match error.kind() {
            IoErrorKind::NotFound => {
                Error::corrupt(format!("{} is missing from the backup", path.display()))
            }
            _ => Error::io(path.display(), error),
        })?;
        let name = name.to_owned();
        let hash = Xxh3::new();
        Ok(Self {
            path,
            name,
            file,
            hash,
            bytes: 0,
            chunk: vec![0; CHUNK],
        })
    }

    /// Reads the next chunk. Returns its size in bytes, 0 at the end of the file.
    ///
    /// # Errors
    /// `Corruption` if the disk cannot read it, `Io`.
    pub fn step(&mut self) -> Result<u64> {
        let read = self.file.read(&mut self.chunk).map_err(|error| {
            if is_unreadable(&error) {
                Error::corrupt(format!("{}: {error}", self.path.display()))
            } else {
                Error::io(self.path.display(), error)
            }
        })?;
        self.hash.update(self.chunk.get(..read).unwrap_or_default());
        self.bytes += read as u64;
        Ok(read as u64)
    }

    /// Returns size and checksum. Call it after `step` has returned 0.
    #[must_use]
    pub fn sum(self) -> FileSum {
        FileSum {
            path: self.name,
            bytes: self.bytes,
            xxh3: hex(&self.hash.digest128().to_be_bytes()),
        }
    }
}

/// Compares a file with its manifest entry.
///
/// # Errors
/// `Corruption` naming the file and the failed check.
pub fn check(directory: &Path, found: &FileSum, expected: &FileSum) -> Result<()> {
    let path = directory.join(&expected.path);
    if found.bytes != expected.bytes {
        let text = format!(
            "{} has {} bytes; the backup had {}",
            path.display(),
            found.bytes,
            expected.bytes
        );
        return Err(Error::corrupt(text));
    }
    if found.xxh3 != expected.xxh3 {
        let text = format!(
            "{}: its checksum (xxh3) is {}, not {}",
            path.display(),
            found.xxh3,
            expected.xxh3
        );
        return Err(Error::corrupt(text));
    }
    Ok(())
}

/// Copies a backup's engine files to another directory, by hard links if possible. An engine can be opened
/// there without changing the backup.
///
/// # Errors
/// `Io`, `StorageFull`.
pub fn unpack(directory: &Path, manifest: &Manifest, to: &Path) -> Result<()> {
    for file in &manifest.files {
        let from = directory.join(&file.path);
        let target = to.join(&file.path);
        let fault = |error| Error::io(target.display(), error);
        if let Some(folder) = target.parent() {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(folder)
                .map_err(fault)?;
        }
        // Finished tables are immutable, so hard links are safe. All other files are small.
        let is_table = Path::new(&file.path)
            .parent()
            .is_some_and(|folder| folder.ends_with("tables/tables"));
        let is_linked = is_table && fs::hard_link(&from, &target).is_ok();
        if !is_linked {
            fs::copy(&from, &target).map_err(fault)?;
        }
    }
    // The manifest lists no empty folders, but the engine needs them.
    for folder in ["log", "tables"] {
        let folder = to.join(DATA).join(folder);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder)
            .map_err(|error| Error::io(folder.display(), error))?;
    }
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        // Writing to a string does not fail.
        let _written = write!(text, "{byte:02x}");
    }
    text
}
