//! The numbers of C's `rk_status`, for outcomes and error kinds. They are stable and never change their
//! meaning.

use std::ffi::CStr;

use ringkeep_base::error::ErrorKind;

/// Success.
pub const OK: i32 = 0;
/// The key is absent.
pub const NOT_FOUND: i32 = 1;
/// The key has several live siblings.
pub const CONFLICT: i32 = 2;
/// The scan has no more items.
pub const END: i32 = 3;
/// Out of memory. This has no error kind.
pub const NOMEM: i32 = -13;
/// A bug in Ringkeep.
pub const INTERNAL: i32 = -99;

/// Every status with its name, which is its C constant without the prefix.
pub const STATUSES: &[(i32, &CStr)] = &[
    (OK, c"OK"),
    (NOT_FOUND, c"NOT_FOUND"),
    (END, c"END"),
    (NOMEM, c"NOMEM"),
    // Start of the numbers that scripts/generate writes. Do not edit.
    (-1, c"TIMEOUT"),
    (-2, c"QUORUM_UNAVAILABLE"),
    (2, c"CONFLICT"),
    (-19, c"CONDITION_FAILED"),
    (-14, c"TOO_MANY_SIBLINGS"),
    (-3, c"INVALID_ARGUMENT"),
    (-16, c"NO_SUCH_BUCKET"),
    (-4, c"CLOSED"),
    (-5, c"LOCKED"),
    (-6, c"FORKED"),
    (-7, c"OVERLOADED"),
    (-17, c"CLOCK_SKEW"),
    (-15, c"STORAGE_FULL"),
    (-8, c"CORRUPTION"),
    (-10, c"UNAUTHORIZED"),
    (-12, c"CANCELED"),
    (-9, c"IO"),
    (-11, c"VERSION_MISMATCH"),
    (-99, c"INTERNAL"),
    (-18, c"PARTIAL"),
    // End of the generated numbers.
];

/// Converts an error kind to its number.
#[must_use]
pub fn status(kind: ErrorKind) -> i32 {
    let found = STATUSES
        .iter()
        .find(|(_, name)| name.to_bytes() == kind.code().as_bytes());
    found.map_or(INTERNAL, |(status, _)| *status)
}

/// Converts a number to its error kind; `None` for outcomes and unknown numbers.
#[must_use]
pub fn kind(status: i32) -> Option<ErrorKind> {
    ErrorKind::from_code(name(status).to_str().ok()?)
}

/// The name of a number.
#[must_use]
pub fn name(status: i32) -> &'static CStr {
    STATUSES
        .iter()
        .find(|(known, _)| *known == status)
        .map_or(c"UNKNOWN", |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_one_number_of_its_own() {
        for known in ErrorKind::ALL {
            assert_eq!(kind(status(known)), Some(known), "{known:?}");
        }
        let mut numbers: Vec<_> = STATUSES.iter().map(|(number, _)| number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), STATUSES.len());
        assert_eq!(
            (kind(CONFLICT), kind(INTERNAL)),
            (Some(ErrorKind::Conflict), Some(ErrorKind::Internal))
        );
    }
}
