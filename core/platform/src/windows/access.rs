//! Access control lists that correspond to the modes 0600 and 0700 of Unix. They admit this process's user, the
//! owner of the file, the system and administrators, and inherit nothing from the parent directory.

use std::ffi::c_void;
use std::io;
use std::os::windows::io::{AsRawHandle, FromRawHandle, OwnedHandle};
use std::path::Path;
use std::ptr::{null, null_mut};

use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW,
    GetNamedSecurityInfoW, SDDL_REVISION_1, SE_FILE_OBJECT, SetNamedSecurityInfoW,
};
use windows_sys::Win32::Security::{
    DACL_SECURITY_INFORMATION, GetSecurityDescriptorControl, GetSecurityDescriptorDacl,
    GetTokenInformation, PROTECTED_DACL_SECURITY_INFORMATION, SE_DACL_PROTECTED, TOKEN_QUERY,
    TOKEN_USER, TokenUser,
};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

use super::{check, wide};

/// Memory that a call of Windows has allocated.
struct Allocated(*mut c_void);

impl Drop for Allocated {
    fn drop(&mut self) {
        // SAFETY: the pointer is null, or comes from `LocalAlloc` and is freed only here.
        unsafe { LocalFree(self.0) };
    }
}

/// Replaces the list of a file or a directory. The files of a directory inherit it.
pub(super) fn restrict(path: &Path) -> io::Result<()> {
    let inherit = if path.is_dir() { "OICI" } else { "" };
    let accounts = [&user()?, "OW", "SY", "BA"];
    let entries = accounts.map(|account| format!("(A;{inherit};FA;;;{account})"));
    let text = format!("D:P{}\0", entries.concat());
    let text: Vec<u16> = text.encode_utf16().collect();
    let mut descriptor = Allocated(null_mut());
    // SAFETY: the text ends with a zero, and the size is optional.
    check(unsafe {
        ConvertStringSecurityDescriptorToSecurityDescriptorW(
            text.as_ptr(),
            SDDL_REVISION_1,
            &raw mut descriptor.0,
            null_mut(),
        )
    })?;
    let mut is_present = 0;
    let mut is_default = 0;
    let mut list = null_mut();
    // SAFETY: the descriptor is valid.
    check(unsafe {
        GetSecurityDescriptorDacl(
            descriptor.0,
            &raw mut is_present,
            &raw mut list,
            &raw mut is_default,
        )
    })?;
    let path = wide(path)?;
    // SAFETY: the path ends with a zero, and the list is part of `descriptor`, which outlives the call.
    check_code(unsafe {
        SetNamedSecurityInfoW(
            path.as_ptr(),
            SE_FILE_OBJECT,
            DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION,
            null_mut(),
            null_mut(),
            list,
            null(),
        )
    })
}

/// Whether a directory inherits entries from its parent. If not, somebody has chosen its list.
pub(super) fn inherits(path: &Path) -> io::Result<bool> {
    let path = wide(path)?;
    let mut descriptor = Allocated(null_mut());
    // SAFETY: the path ends with a zero, and the parts of the descriptor are optional.
    check_code(unsafe {
        GetNamedSecurityInfoW(
            path.as_ptr(),
            SE_FILE_OBJECT,
            DACL_SECURITY_INFORMATION,
            null_mut(),
            null_mut(),
            null_mut(),
            null_mut(),
            &raw mut descriptor.0,
        )
    })?;
    let mut control = 0;
    let mut revision = 0;
    // SAFETY: the descriptor is valid.
    check(unsafe {
        GetSecurityDescriptorControl(descriptor.0, &raw mut control, &raw mut revision)
    })?;
    Ok(control & SE_DACL_PROTECTED == 0)
}

/// The security identifier of this process's user, as text.
fn user() -> io::Result<String> {
    /// Room for a `TOKEN_USER` with the longest identifier.
    const BYTES: u32 = 256;
    let mut token = null_mut();
    // SAFETY: the handle of the own process is always valid.
    check(unsafe { OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &raw mut token) })?;
    // SAFETY: the call has opened this handle for us.
    let token = unsafe { OwnedHandle::from_raw_handle(token) };
    let mut buffer = [0_u64; BYTES as usize / 8];
    let user = buffer.as_mut_ptr().cast::<TOKEN_USER>();
    let mut length = 0;
    // SAFETY: the buffer has this size, and the alignment of a pointer.
    check(unsafe {
        GetTokenInformation(
            token.as_raw_handle(),
            TokenUser,
            user.cast(),
            BYTES,
            &raw mut length,
        )
    })?;
    let mut text = null_mut();
    // SAFETY: the buffer now has a `TOKEN_USER`, whose identifier is in the buffer, too.
    check(unsafe { ConvertSidToStringSidW((*user).User.Sid, &raw mut text) })?;
    let _freed = Allocated(text.cast());
    // SAFETY: the text ends with a zero, at which the iterator stops.
    let units = (0..).map(|index| unsafe { text.add(index).read() });
    let units: Vec<u16> = units.take_while(|unit| *unit != 0).collect();
    Ok(String::from_utf16_lossy(&units))
}

/// Converts the result of a call that returns the code of its error.
fn check_code(code: u32) -> io::Result<()> {
    if code != 0 {
        return Err(io::Error::from_raw_os_error(code.cast_signed()));
    }
    Ok(())
}
