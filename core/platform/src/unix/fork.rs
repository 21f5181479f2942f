//! Hooks for forked children. They close this process's sockets and locks. Otherwise a child would keep connections,
//! ports and directories after its parent has died, and nobody would notice the death.

#![expect(unsafe_code, reason = "the C library offers no other way to be told")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, IntoRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use rustix::io::{FdFlags, dup2, fcntl_setfd};

/// Files with higher numbers stay open in children.
const NUMBERS: usize = 1 << 16;

/// The inode of the last socket with each number. 0: none.
static SOCKETS: [AtomicU64; NUMBERS] = [const { AtomicU64::new(0) }; NUMBERS];

/// Whether each number is that of an [`UnsharedFile`].
static UNSHARED: [AtomicBool; NUMBERS] = [const { AtomicBool::new(false) }; NUMBERS];

/// Whether [`close_files_on_fork`] has installed its hooks.
static HAS_HOOKS: AtomicBool = AtomicBool::new(false);

/// Held during a fork, and while an [`UnsharedFile`] opens or closes. So a child knows exactly which files these are.
/// The child of a fork could not unlock a `Mutex`.
static IS_BUSY: AtomicBool = AtomicBool::new(false);

extern "C" fn take_turn() {
    while IS_BUSY.swap(true, Ordering::Acquire) {
        std::thread::sleep(Duration::from_micros(50));
    }
}

extern "C" fn end_turn() {
    IS_BUSY.store(false, Ordering::Release);
}

/// A file that forked children close, after [`close_files_on_fork`].
#[derive(Debug)]
pub struct UnsharedFile(Option<File>);

impl UnsharedFile {
    /// Opens it while no fork happens.
    pub fn open(open: impl FnOnce() -> io::Result<File>) -> io::Result<Self> {
        between_forks(|| {
            let file = open()?;
            set_unshared(&file, true);
            Ok(Self(Some(file)))
        })
    }

    /// The file itself.
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "only the drop takes the file")]
    pub fn file(&self) -> &File {
        self.0.as_ref().expect("only the drop takes the file")
    }
}

impl Drop for UnsharedFile {
    fn drop(&mut self) {
        between_forks(|| {
            // Unlike a socket, a later file can have both the same number and the same inode.
            set_unshared(self.file(), false);
            self.0 = None;
        });
    }
}

fn between_forks<T>(change: impl FnOnce() -> T) -> T {
    // Without the hooks, a child could inherit a turn that never ends.
    if !HAS_HOOKS.load(Ordering::Acquire) {
        return change();
    }
    take_turn();
    let result = change();
    end_turn();
    result
}

fn set_unshared(file: &File, is_unshared: bool) {
    let number = usize::try_from(file.as_raw_fd()).ok();
    if let Some(slot) = number.and_then(|number| UNSHARED.get(number)) {
        slot.store(is_unshared, Ordering::Release);
    }
}

/// Lets a handler run in every forked child, before any other code. It must be async-signal-safe, and its library must
/// never be unloaded. Returns whether it was installed.
#[must_use]
pub fn on_fork(handler: extern "C" fn()) -> bool {
    // SAFETY: the call only stores the pointer to a safe function.
    unsafe { libc::pthread_atfork(None, None, Some(handler)) == 0 }
}

/// Registers a socket for [`close_files_on_fork`]. The registration ends with the socket: a later file with the
/// same number has another inode. On macOS, TCP sockets have no inode and stay open in children.
pub fn close_in_children(socket: &impl AsFd) {
    let socket = socket.as_fd();
    let slot = usize::try_from(socket.as_raw_fd())
        .ok()
        .and_then(|number| SOCKETS.get(number));
    if let (Some(slot), Ok(stat)) = (slot, fstat(socket)) {
        slot.store(stat.st_ino, Ordering::Release);
    }
}

/// Lets every forked child close the registered sockets and files, which it cannot use.
pub fn close_files_on_fork() {
    if HAS_HOOKS.swap(true, Ordering::AcqRel) {
        return;
    }
    // SAFETY: the call only stores the pointers to safe functions. It fails only without memory.
    unsafe { libc::pthread_atfork(Some(take_turn), Some(end_turn), Some(close_inherited)) };
}

/// All steps are async-signal-safe: they read atomics and make system calls.
extern "C" fn close_inherited() {
    end_turn();
    let Ok(nothing) = open(c"/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()) else {
        return;
    };
    for (number, (inode, unshared)) in (0..).zip(SOCKETS.iter().zip(&UNSHARED)) {
        let inode = inode.load(Ordering::Acquire);
        let is_unshared = unshared.load(Ordering::Acquire);
        if inode == 0 && !is_unshared {
            continue;
        }
        unshared.store(false, Ordering::Release);
        // SAFETY: the child has its own copy of each number. Nothing else in the child uses these files.
        let mut file = unsafe { OwnedFd::from_raw_fd(number) };
        let is_own_socket = fstat(&file).is_ok_and(|stat| {
            FileType::from_raw_mode(stat.st_mode).is_socket() && stat.st_ino == inode
        });
        if is_unshared || is_own_socket {
            // Inherited objects still refer to the number, so no other file may get it.
            let replaced = dup2(&nothing, &mut file);
            let _best_effort = replaced.and_then(|()| fcntl_setfd(&file, FdFlags::CLOEXEC));
        }
        let _stays_open = file.into_raw_fd();
    }
}
