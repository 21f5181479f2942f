//! Converts arguments from JavaScript: keys and values are strings or bytes, options are JSON.
//! `node/lib/options.js` has checked types and names; `ringkeep-surface` checks the values.

use std::str::FromStr;

use bytes::Bytes;
use napi::bindgen_prelude::{BufferSlice, FromNapiValue};
use napi::sys;
use ringkeep_surface::{
    CallOptions, ConnectOptions, Context, Error, LockOptions, ReadOptions, Result, ScanOptions,
    Settings, Ttl, WriteOptions, options,
};
use serde::Deserialize;

/// Texts up to about this length cross from JavaScript in one call. Longer ones need a second one.
const SHORT_TEXT_BYTES: usize = 256;

/// A key, value or bound: a string or a `Uint8Array`. Always a copy, because JavaScript can modify arrays.
pub struct Octets(pub(crate) Bytes);

// Written by hand, because napi's `Either` builds an error message for each alternative that does not fit.
#[expect(
    unsafe_code,
    reason = "the trait is unsafe, as is the C API of Node.js"
)]
impl FromNapiValue for Octets {
    unsafe fn from_napi_value(env: sys::napi_env, value: sys::napi_value) -> napi::Result<Self> {
        let mut short = [0_u8; SHORT_TEXT_BYTES];
        let mut length = 0;
        // SAFETY: napi passes a live value of this environment, and the buffer has the given size.
        let status = unsafe {
            sys::napi_get_value_string_utf8(
                env,
                value,
                short.as_mut_ptr().cast(),
                short.len(),
                &raw mut length,
            )
        };
        Ok(Self(match short.get(..length) {
            // The value is not a string.
            _ if status != sys::Status::napi_ok => {
                // SAFETY: as above. It checks the type of the value.
                Bytes::copy_from_slice(&unsafe { BufferSlice::from_napi_value(env, value)? })
            }
            // Another character (up to 4 bytes) and the zero byte would have fitted, so the text is complete.
            Some(text) if length + 4 < SHORT_TEXT_BYTES => Bytes::copy_from_slice(text),
            // SAFETY: as above.
            _ => unsafe { String::from_napi_value(env, value)? }.into(),
        }))
    }
}

/// Returns the bytes of several keys or values.
pub(crate) fn list(items: Vec<Octets>) -> Vec<Bytes> {
    items.into_iter().map(|item| item.0).collect()
}

/// Options of one call.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Call {
    consistency: Option<String>,
    r: Option<i64>,
    w: Option<i64>,
    sloppy: Option<bool>,
    timeout_ms: Option<f64>,
    ttl_ms: Option<f64>,
    wait_ms: Option<f64>,
    permits: Option<u64>,
    /// The expiry that a merged value keeps, in Unix milliseconds.
    expires_ms: Option<u64>,
    #[serde(default)]
    if_absent: bool,
    #[serde(default)]
    if_present: bool,
    /// A version in decimal, because a number in JavaScript's JSON has only 53 bits.
    if_match: Option<String>,
    retry: Option<String>,
    limit: Option<i64>,
}

impl Call {
    fn parse(json: Option<String>) -> Result<Self> {
        let Some(json) = json else {
            return Ok(Self::default());
        };
        serde_json::from_str(&json).map_err(|error| Error::invalid(format!("options: {error}")))
    }

    fn options(&self) -> Result<CallOptions<'_>> {
        Ok(CallOptions {
            consistency: self.consistency.as_deref(),
            r: self.r,
            w: self.w,
            sloppy: self.sloppy,
            timeout_ms: self.timeout_ms,
            ttl_ms: self.ttl_ms,
            context: None,
            if_absent: self.if_absent,
            if_present: self.if_present,
            if_match: self
                .if_match
                .as_deref()
                .map(|version| integer("if_match", version))
                .transpose()?,
            retry: self.retry.clone(),
            // The caller is always an event-loop thread, which must not wait for the disk.
            event_loop: true,
        })
    }
}

/// Parses the options of a read.
pub(crate) fn read(json: Option<String>) -> Result<ReadOptions> {
    Call::parse(json)?.options()?.read()
}

/// Parses the options of a write and adds the context.
pub(crate) fn write(json: Option<String>, context: Option<Octets>) -> Result<WriteOptions> {
    let call = Call::parse(json)?;
    let context = context.map(|token| Context::from_bytes(token.0));
    let options = CallOptions {
        context,
        ..call.options()?
    }
    .write()?;
    Ok(WriteOptions {
        ttl: options.ttl.or(call.expires_ms.map(Ttl::At)),
        ..options
    })
}

/// Parses the options of a scan, count or clear. The bounds are its prefix, start and end.
pub(crate) fn range(json: Option<String>, bounds: Vec<Octets>) -> Result<ScanOptions> {
    let call = Call::parse(json)?;
    let [prefix, start, end] = list(bounds).try_into().unwrap_or_default();
    let limit = call.limit.map(options::limit).transpose()?;
    Ok(ScanOptions {
        prefix,
        start,
        end,
        limit,
        read: call.options()?.read()?,
    })
}

/// Parses the options of a lock.
pub(crate) fn lock(json: Option<String>) -> Result<LockOptions> {
    Call::parse(json).map(|call| LockOptions {
        ttl_ms: call.ttl_ms,
        wait_ms: call.wait_ms,
        permits: call.permits,
    })
}

/// Parses the options of `connect`.
pub(crate) fn connect(json: Option<&str>) -> Result<ConnectOptions> {
    json.map_or(Ok(ConnectOptions::default()), options::connect_from_json)
}

/// Parses node settings from JSON, which overrides the text of a settings file.
pub(crate) fn settings(path: Option<&str>, json: &str, toml: Option<&str>) -> Result<Settings> {
    match toml {
        Some(toml) => options::settings_over_file(path, json, toml),
        None => options::settings_from_json(path, json),
    }
}

/// Converts a time limit in milliseconds.
pub(crate) fn timeout(ms: Option<f64>) -> Result<Option<std::time::Duration>> {
    ms.map(options::timeout).transpose()
}

/// Converts a time to live in milliseconds; 0 means that the value never expires.
pub(crate) fn ttl(ms: Option<f64>) -> Result<Option<Ttl>> {
    ms.map(options::ttl).transpose()
}

/// Parses a BigInt, which JavaScript passes as text.
pub(crate) fn integer<T: FromStr>(name: &str, text: &str) -> Result<T> {
    text.parse().map_err(|_| {
        Error::invalid(format!(
            "{name}={text} is out of range: use a number that fits in 64 bits"
        ))
    })
}

#[cfg(test)]
mod tests {
    use ringkeep_surface::{Condition, Version};

    use super::*;

    #[test]
    fn every_call_says_that_its_thread_is_an_event_loop() {
        assert!(read(None).unwrap().event_loop);
        assert!(write(None, None).unwrap().event_loop);
        assert!(range(None, Vec::new()).unwrap().read.event_loop);
    }

    #[test]
    fn a_version_keeps_all_its_digits() {
        let number = (1 << 62) + 1;
        let write = write(Some(format!(r#"{{"if_match": "{number}"}}"#)), None).unwrap();
        assert_eq!(
            write.condition,
            Some(Condition::Version(Version::from_number(number)))
        );
        for bad in ["-1", "18446744073709551616"] {
            let error = integer::<u64>("if_match", bad).unwrap_err();
            assert!(error.message().contains(bad), "{error}");
        }
    }

    #[test]
    fn options_lie_over_the_settings_file() {
        let toml = "n = 2\nlocation = \"a/b/c\"\n";
        let settings = settings(Some("data"), r#"{"n": 1}"#, Some(toml)).unwrap();
        assert_eq!((settings.n, settings.location.as_str()), (1, "a/b/c"));
        assert_eq!(settings.path, Some("data".into()));
    }

    #[test]
    fn errors_in_options_and_settings_file_are_reported_together() {
        let error = settings(
            None,
            r#"{"colour": 1}"#,
            Some("n = 9\npartitions = \"few\""),
        )
        .unwrap_err();
        for part in ["colour", "n=9", "config: partitions"] {
            assert!(error.message().contains(part), "{error}");
        }
    }
}
