//! Files and directories: permissions, positional reads and writes, durable names, and disk space.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, FallocateFlags, Gid, Mode, OFlags, Uid, chownat, fallocate, statvfs};
use rustix::io::{Errno, fcntl_getfd};
use rustix::process::geteuid;

use crate::DiskSpace;

/// Gives a file the owner of its directory, if this process runs as root. Otherwise that user could not open it.
/// It follows no link, and a failure changes nothing.
pub fn inherit_owner(path: &Path) {
    let (Some(parent), Some(name), true) = (path.parent(), path.file_name(), geteuid().is_root())
    else {
        return;
    };
    let Ok(directory) = File::open(Path::new(".").join(parent)) else {
        return;
    };
    if let Ok(owner) = directory.metadata()
        && owner.uid() != 0
    {
        let user = Some(Uid::from_raw(owner.uid()));
        let group = Some(Gid::from_raw(owner.gid()));
        let _stays_with_root = chownat(&directory, name, user, group, AtFlags::SYMLINK_NOFOLLOW);
    }
}

/// Whether this process runs as root, and a file of another user is in a directory that root shares. That user could not
/// open the files that this process creates there.
#[must_use]
pub fn would_lock_out(file: &Path) -> bool {
    let is_shared = |found: fs::Metadata| found.uid() == 0 && found.mode() & 0o022 != 0;
    let directory = file.parent().and_then(|parent| parent.metadata().ok());
    geteuid().is_root()
        && file.metadata().is_ok_and(|found| found.uid() != 0)
        && directory.is_some_and(is_shared)
}

/// Opens `/dev/null` in place of each closed standard stream. Otherwise the next file would get its number, and with it
/// whatever the application prints.
pub fn fill_standard_streams() {
    let streams = [
        io::stdin().as_fd(),
        io::stdout().as_fd(),
        io::stderr().as_fd(),
    ]
    .map(fcntl_getfd);
    for _ in streams.iter().filter(|flags| flags.is_err()) {
        let filler = rustix::fs::open(c"/dev/null", OFlags::RDWR, Mode::empty());
        if let Some(filler) = filler
            .ok()
            .filter(|filler| filler.as_raw_fd() <= libc::STDERR_FILENO)
        {
            std::mem::forget(filler);
        }
    }
}

/// Options for a file in a private directory. A new file is private, too. They refuse a symbolic link.
#[must_use]
pub fn options() -> OpenOptions {
    fill_standard_streams();
    let mut options = OpenOptions::new();
    options.mode(0o600).custom_flags(libc::O_NOFOLLOW);
    options
}

/// Creates a file that only its owner can open, in any directory. Fails if it exists.
pub fn create_private(path: &Path) -> io::Result<File> {
    options().read(true).write(true).create_new(true).open(path)
}

/// Creates a private directory with its parents, unless it exists.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    let missing = Vec::from_iter(path.ancestors().take_while(|folder| !folder.exists()));
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    missing.into_iter().rev().for_each(inherit_owner);
    Ok(())
}

/// Closes an existing directory to other users.
pub fn restrict_directory(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// Opens a directory for `sync_all`, which makes its created, renamed and removed files durable.
pub fn open_directory(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// A word that tells a file from a copy of it. A rename and a reboot keep it.
#[must_use]
pub fn identity(file: &fs::Metadata) -> String {
    let created = file
        .created()
        .ok()
        .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    format!("{}-{}", file.ino(), created.unwrap_or_default().as_nanos())
}

/// Renames a file, and atomically replaces the target.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Writes all bytes at an offset.
#[inline]
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Fills the buffer from an offset.
pub fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    file.read_exact_at(buffer, offset)
}

/// Releases the lock of `File::try_lock` or `File::try_lock_shared`, if there is one.
pub fn unlock(file: &File) -> io::Result<()> {
    file.unlock()
}

/// Lets a new file take this much space of its disk.
pub fn allocate(mut file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        // The same number on Linux, but not on macOS.
        Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP].contains(&error) => {
            io::copy(&mut io::Read::take(io::repeat(0), bytes), &mut file).map(drop)
        }
        result => result.map_err(io::Error::from),
    }
}

/// The space of the disk of a directory, if it is known.
#[must_use]
pub fn disk_space(directory: &Path) -> Option<DiskSpace> {
    let disk = statvfs(directory).ok()?;
    let total = disk.f_frsize.saturating_mul(disk.f_blocks);
    let free = disk.f_frsize.saturating_mul(disk.f_bavail);
    (total > 0).then_some(DiskSpace { total, free })
}

/// Returns a file for a standard stream.
pub fn duplicate(stream: &impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}

/// The length of a regular file. `None` for a pipe or a device.
pub fn regular_length(file: &File) -> io::Result<Option<u64>> {
    let metadata = file.metadata()?;
    Ok(metadata.is_file().then_some(metadata.len()))
}

/// Whether a path refers to a stream that is open, whatever its metadata says.
#[must_use]
pub fn names_stream(path: &Path) -> bool {
    const STREAMS: [&str; 4] = ["/dev/fd", "/dev/stdout", "/dev/stderr", "/proc"];
    STREAMS.iter().any(|stream| path.starts_with(stream))
}

/// The absolute path that the decoded part of a URL after `file://` names.
#[must_use]
pub fn path_of_url(location: &str) -> Option<&Path> {
    location.starts_with('/').then(|| Path::new(location))
}
