//! Corrupts valid input for parser tests: replaces, inserts or removes a few bytes. Corrupted input gets
//! further into a parser than random bytes, which fail the first check.

use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof};
use proptest::sample::{Index, select};
// Only their features are needed: see Cargo.toml.
use {crossbeam_utils as _, enum_dispatch as _, napi_derive as _, prost as _};
use {pyo3_macros as _, rand as _, ringkeep_base as _, smallvec as _};

/// Runs this number of cases in tests whose cases take long, unless `PROPTEST_CASES` sets another.
pub fn cases(cases: u32) -> ProptestConfig {
    let config = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_some() {
        config
    } else {
        ProptestConfig { cases, ..config }
    }
}

/// Positions, each with the number of bytes to remove and the bytes to insert.
#[derive(Clone, Debug)]
pub struct Damage(Vec<(Index, (usize, Vec<u8>))>);

/// Corrupts up to three positions.
pub fn any_damage() -> impl Strategy<Value = Damage> {
    // Boundary values are the most likely to break lengths, counts and flags.
    let byte = || prop_oneof![any::<u8>(), select(&[0_u8, 1, 0x7f, 0x80, 0xff][..])];
    let place = prop_oneof![
        // Same length, so the bytes behind keep their offsets.
        4 => vec(byte(), 1..9).prop_map(|new| (new.len(), new)),
        2 => (0..9_usize, vec(byte(), 0..9)),
        1 => Just((usize::MAX, Vec::<u8>::new())),
    ];
    vec((any::<Index>(), place), 1..4).prop_map(Damage)
}

impl Damage {
    /// Returns a corrupted copy of the input.
    pub fn of(&self, bytes: &[u8]) -> Vec<u8> {
        self.0
            .iter()
            .fold(bytes.to_vec(), |mut bytes, (at, (gone, new))| {
                let at = at.index(bytes.len() + 1);
                let end = at.saturating_add(*gone).min(bytes.len());
                bytes.splice(at..end, new.iter().copied());
                bytes
            })
    }
}
