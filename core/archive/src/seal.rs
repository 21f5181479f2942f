//! Compression and authenticated encryption. Each object has its own key, and each message a random nonce.
//! Keys and nonces come from the operating system. They change neither names nor sizes, so a seed still repeats a run.

use std::fmt;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use ringkeep_base::error::{Error, ErrorKind, Result};

/// A sealed message is this much longer than its content: a nonce and a tag.
pub(crate) const SEAL_BYTES: usize = NONCE_LEN + 16;
pub(crate) const KEY_BYTES: usize = 32;
/// LZ4 cannot shrink anything by more than this factor.
const COMPRESSION_MAX: usize = 256;

/// The random key of an archive. It never changes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct DataKey(pub(crate) [u8; KEY_BYTES]);

impl DataKey {
    pub(crate) fn generate() -> Result<Self> {
        random().map(Self)
    }

    /// The cipher of one object. No object can therefore stand in for another.
    pub(crate) fn cipher(&self, name: &str) -> Cipher {
        Cipher::derive(&self.0, name)
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey")
    }
}

/// Seals and opens messages with ChaCha20-Poly1305.
#[derive(Debug)]
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    pub(crate) fn derive(material: &[u8], purpose: &str) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"ringkeep archive").extract(material);
        let info = [purpose.as_bytes()];
        let key = extracted.expand(&info, &CHACHA20_POLY1305);
        let key = key.expect("HKDF can produce 32 bytes");
        Self(LessSafeKey::new(UnboundKey::from(key)))
    }

    /// Appends a sealed message. Only the same `context` opens it.
    pub(crate) fn seal(&self, context: &[u8], mut plain: Vec<u8>, out: &mut Vec<u8>) -> Result<()> {
        let nonce = random()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        let tag = self
            .0
            .seal_in_place_separate_tag(unique, Aad::from(context), &mut plain)
            .expect("a message is far shorter than 256 GiB");
        out.extend_from_slice(&nonce);
        out.extend_from_slice(&plain);
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// `None` if the message, its context or the key differs from what was sealed.
    pub(crate) fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = sealed.split_first_chunk()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut plain = encrypted.to_vec();
        let opened = self.0.open_in_place(nonce, Aad::from(context), &mut plain);
        let length = opened.ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the numbers of Env are predictable"
)]
fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        let message = format!("cannot get random numbers from the operating system: {error}");
        Error::new(ErrorKind::Io, message)
    })?;
    Ok(bytes)
}

pub(crate) fn compress(plain: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(plain)
}

/// `None` for invalid input, and for a result of more than `bytes_max`.
pub(crate) fn decompress(compressed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let (length, block) = compressed.split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > bytes_max || length > block.len().saturating_mul(COMPRESSION_MAX) {
        return None;
    }
    let plain = lz4_flex::block::decompress(block, length).ok()?;
    (plain.len() == length).then_some(plain)
}
