//! The object that holds a head: a format number, the data key under each secret, and the sealed head.
//! A checksum tells damage apart from a wrong secret or a newer format.

use bytes::Bytes;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::codec::{Decoder, Encode};
use crate::seal::{Cipher, DataKey, compress, decompress};
use crate::{Head, layout};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::settings::Secret;

/// The name of the head.
pub(crate) const HEAD: &str = "head";
pub(crate) const MAGIC: &[u8] = b"ringkeep archive";
/// The limit of a head before compression: about a million marks.
const HEAD_BYTES_MAX: usize = 64 << 20;

/// The ciphers that wrap the data key, one for each secret.
#[derive(Debug)]
pub(crate) struct Secrets(Vec<Cipher>);

impl Secrets {
    /// Without a secret, the empty one wraps the key. A configured secret does not accept that, because anyone who
    /// can write to the bucket could then supply the data.
    pub(crate) fn new(secret: Option<&Secret>) -> Self {
        let revealed = secret.into_iter().flat_map(Secret::reveal);
        let mut texts: Vec<&str> = revealed.filter(|text| !text.is_empty()).collect();
        if texts.is_empty() {
            texts.push("");
        }
        let cipher = |text: &str| Cipher::derive(text.as_bytes(), "data key");
        Self(texts.into_iter().map(cipher).collect())
    }

    /// Encodes a head. Refuses one that could not be read again.
    pub(crate) fn seal(&self, head: &Head) -> Result<Bytes> {
        let key = head.ledger.key()?;
        let plain = Bytes::from(layout::encode(head));
        if plain.len() > HEAD_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the head of the archive has {} bytes, more than {HEAD_BYTES_MAX}: use fewer buckets",
                plain.len()
            )));
        }
        layout::decode(plain.clone(), key, head.version).map_err(|error| {
            Error::invalid(format!("the new head of the archive is invalid: {error}"))
        })?;
        let mut out = MAGIC.to_vec();
        out.number(head.version);
        out.count(self.0.len());
        for secret in &self.0 {
            let mut wrapped = Vec::new();
            secret.seal(&[], key.0.to_vec(), &mut wrapped)?;
            out.bytes(&wrapped);
        }
        let context = out.clone();
        key.cipher(HEAD)
            .seal(&context, compress(&plain), &mut out)?;
        Ok(with_checksum(out))
    }

    /// Decodes a head, unless its version is later than `newest`.
    pub(crate) fn open(&self, object: &Bytes, newest: u8) -> Result<Head> {
        let envelope = Envelope::parse(HEAD, object, newest)?;
        let unwrap = |wrapped: &Bytes| self.0.iter().find_map(|secret| secret.open(&[], wrapped));
        let Some(key) = envelope.wrapped_keys.iter().find_map(unwrap) else {
            return Err(Error::new(
                ErrorKind::Unauthorized,
                "the secret does not open the archive: set archive_secret to the one with which it was written, \
                 or leave it out if there was none",
            ));
        };
        let key = key
            .try_into()
            .map_err(|_| damaged(HEAD, "its key has a wrong length"))?;
        envelope.open(HEAD, &DataKey(key))
    }
}

/// Opens a copy of an earlier head, whose secrets may have been replaced since.
pub(crate) fn open_copy(name: &str, object: &Bytes, key: &DataKey, newest: u8) -> Result<Head> {
    Envelope::parse(name, object, newest)?.open(name, key)
}

pub(crate) fn with_checksum(mut content: Vec<u8>) -> Bytes {
    let checksum = digest(&SHA256, &content);
    content.extend_from_slice(checksum.as_ref());
    content.into()
}

struct Envelope {
    version: u8,
    wrapped_keys: Vec<Bytes>,
    /// All bytes before `sealed`.
    context: Bytes,
    sealed: Bytes,
}

impl Envelope {
    fn parse(name: &str, object: &Bytes, newest: u8) -> Result<Self> {
        let mut content = object.clone();
        let checksum = content.split_off(object.len().saturating_sub(SHA256_OUTPUT_LEN));
        if !content.starts_with(MAGIC) {
            return Err(damaged(name, "it is no head of Ringkeep"));
        }
        if digest(&SHA256, &content).as_ref() != checksum.as_ref() {
            return Err(damaged(name, "its checksum is wrong"));
        }
        let in_object = |error: Error| damaged(name, error.message());
        let mut input = Decoder(content.slice(MAGIC.len()..));
        let version: u8 = input.number().map_err(in_object)?;
        if !(1..=newest).contains(&version) {
            return Err(Error::new(
                ErrorKind::VersionMismatch,
                format!(
                    "the archive has format {version}, but this release reads up to {newest}: upgrade Ringkeep"
                ),
            ));
        }
        let wrapped_keys = input.list(Decoder::bytes).map_err(in_object)?;
        Ok(Self {
            version,
            wrapped_keys,
            context: content.slice(..content.len() - input.0.len()),
            sealed: input.0,
        })
    }

    fn open(&self, name: &str, key: &DataKey) -> Result<Head> {
        let compressed = key.cipher(HEAD).open(&self.context, &self.sealed);
        let compressed = compressed.ok_or_else(|| damaged(name, "it is not authentic"))?;
        let plain = decompress(&compressed, HEAD_BYTES_MAX)
            .ok_or_else(|| damaged(name, "it cannot be decompressed"))?;
        layout::decode(plain.into(), key, self.version)
            .map_err(|error| damaged(name, error.message()))
    }
}

/// The error for an object whose content is wrong.
pub(crate) fn damaged(name: &str, reason: &str) -> Error {
    let otherwise = if name == HEAD {
        "copy the last object in history/ to its place"
    } else {
        "restore an earlier point"
    };
    Error::corrupt(format!(
        "the object {name} of the archive is damaged: {reason}. Put back a good copy of it, or {otherwise}"
    ))
}
