//! The version of the API, and the names of statuses.

use std::ffi::c_char;

use ringkeep_surface::errors;

use crate::types::rk_status;

/// Version of this API. It grows with every addition; nothing is removed.
const API_VERSION: u32 = 1;

/// The RK_API_VERSION of the loaded library.
#[unsafe(no_mangle)]
pub extern "C" fn rk_api_version() -> u32 {
    API_VERSION
}

/// The name of a status without RK_, such as "TIMEOUT". All languages use the same names. Never NULL.
#[unsafe(no_mangle)]
pub extern "C" fn rk_status_name(s: rk_status) -> *const c_char {
    errors::name(s).as_ptr()
}
