//! Files and directories: permissions, positional reads and writes, durable names, and disk space.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::os::windows::io::{AsHandle, AsRawHandle};
use std::path::{Component, Path, Prefix};
use std::ptr::null_mut;
use std::time::Duration;

use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_LOCK_VIOLATION, ERROR_NOT_LOCKED, ERROR_SHARING_VIOLATION,
};
use windows_sys::Win32::Storage::FileSystem::{
    FILE_ADD_FILE, FILE_ADD_SUBDIRECTORY, FILE_FLAG_BACKUP_SEMANTICS, FILE_SHARE_DELETE,
    FILE_TYPE_DISK, GetDiskFreeSpaceExW, GetFileType,
};

use super::{access, check, has_code, wide};
use crate::DiskSpace;

/// A rename waits for up to two seconds while a reader or a virus scanner has one of its files open.
const RENAME_PAUSE: Duration = Duration::from_millis(5);
const RENAME_PAUSES_MAX: u32 = 400;

/// Does nothing, because a new file inherits the permissions of its directory.
pub fn inherit_owner(_path: &Path) {}

/// Always false, for the same reason.
#[must_use]
pub fn would_lock_out(_file: &Path) -> bool {
    false
}

/// Does nothing: the standard streams have no fixed numbers.
pub fn fill_standard_streams() {}

/// Options for a file in a private directory. A new file inherits its permissions.
#[must_use]
pub fn options() -> OpenOptions {
    OpenOptions::new()
}

/// Creates a file that only its owner can open, in any directory. Fails if it exists.
pub fn create_private(path: &Path) -> io::Result<File> {
    // Not shared for reading, so that nobody opens it before it has its permissions.
    let file = options()
        .read(true)
        .write(true)
        .create_new(true)
        .share_mode(FILE_SHARE_DELETE)
        .open(path)?;
    access::restrict(path).inspect_err(|_| {
        let _gone = fs::remove_file(path);
    })?;
    Ok(file)
}

/// Creates a private directory with its parents, unless it exists.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    restrict_directory(path)
}

/// Closes an existing directory to other users, unless it has permissions of its own.
pub fn restrict_directory(path: &Path) -> io::Result<()> {
    if access::inherits(path)? {
        access::restrict(path)?;
    }
    Ok(())
}

/// Opens a directory for `sync_all`, which makes its created, renamed and removed files durable.
pub fn open_directory(path: &Path) -> io::Result<File> {
    let open = |right| {
        options()
            .access_mode(right)
            .custom_flags(FILE_FLAG_BACKUP_SEMANTICS)
            .open(path)
    };
    // A sync needs one of these rights. In the root of a drive, users have only the second.
    open(FILE_ADD_FILE).or_else(|_| open(FILE_ADD_SUBDIRECTORY))
}

/// The same word for all files: stable Rust cannot tell a file from its copy here.
#[must_use]
pub fn identity(_file: &std::fs::Metadata) -> String {
    "-".to_owned()
}

/// Renames a file, and atomically replaces the target.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    for _ in 0..RENAME_PAUSES_MAX {
        match fs::rename(from, to) {
            Err(error) if has_code(&error, &[ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION]) => {
                std::thread::sleep(RENAME_PAUSE);
            }
            result => return result,
        }
    }
    fs::rename(from, to)
}

/// Writes all bytes at an offset. Moves the cursor of the file.
pub fn write_all_at(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let count = file.seek_write(bytes, offset)?;
        if count == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        bytes = bytes.split_at(count).1;
        offset += count as u64;
    }
    Ok(())
}

/// Fills the buffer from an offset. Moves the cursor of the file.
pub fn read_exact_at(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        let count = file.seek_read(buffer, offset)?;
        if count == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        buffer = buffer.split_at_mut(count).1;
        offset += count as u64;
    }
    Ok(())
}

/// Releases the lock of `File::try_lock` or `File::try_lock_shared`, if there is one.
pub fn unlock(file: &File) -> io::Result<()> {
    match file.unlock() {
        // Wine reports a missing lock with the second code.
        Err(error) if has_code(&error, &[ERROR_NOT_LOCKED, ERROR_LOCK_VIOLATION]) => Ok(()),
        result => result,
    }
}

/// Lets a new file take this much space of its disk.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    // Files are not sparse unless they ask for it.
    file.set_len(bytes)
}

/// The space of the disk of a directory, if it is known.
#[must_use]
pub fn disk_space(directory: &Path) -> Option<DiskSpace> {
    let directory = wide(directory).ok()?;
    let mut free = 0;
    let mut total = 0;
    // SAFETY: the path ends with a zero, and the last result is optional.
    let result = unsafe {
        GetDiskFreeSpaceExW(
            directory.as_ptr(),
            &raw mut free,
            &raw mut total,
            null_mut(),
        )
    };
    check(result).ok()?;
    (total > 0).then_some(DiskSpace { total, free })
}

/// Returns a file for a standard stream.
pub fn duplicate(stream: &impl AsHandle) -> io::Result<File> {
    stream.as_handle().try_clone_to_owned().map(File::from)
}

/// The length of a regular file. `None` for a pipe or a device.
pub fn regular_length(file: &File) -> io::Result<Option<u64>> {
    // SAFETY: the handle is open.
    if unsafe { GetFileType(file.as_raw_handle()) } != FILE_TYPE_DISK {
        return Ok(None);
    }
    Ok(Some(file.metadata()?.len()))
}

/// Whether a path refers to a named pipe or to a device such as `NUL`.
#[must_use]
pub fn names_stream(path: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_default();
    match path.components().next() {
        Some(Component::Prefix(prefix)) => matches!(prefix.kind(), Prefix::DeviceNS(_)),
        _ => false,
    }
}

/// The absolute path that the decoded part of a URL after `file://` names: `/C:/data`, `C:\data` or `//host/share`.
#[must_use]
pub fn path_of_url(location: &str) -> Option<&Path> {
    let without_slash = location.strip_prefix('/').unwrap_or(location);
    let paths = [Path::new(location), Path::new(without_slash)];
    paths.into_iter().find(|path| path.is_absolute())
}
