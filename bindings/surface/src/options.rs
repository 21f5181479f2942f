//! Converts options from the bindings to those of the core, with the same names, rules and error messages in
//! every language.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::SettingsBuilder;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::{Secret, Settings, TIMEOUT_MS_MAX, TlsSettings};
use ringkeep_ring::Consistency;
use ringkeep_store::{Condition, Context, ReadOptions, Ttl, Version, WriteOptions};
use serde::Deserialize;

/// The longest time, about 3000 years. A longer one is most likely a mistake in the unit.
const TIME_MS_MAX: f64 = 1e14;
/// 2^53 - 1: the largest whole number that no other one is rounded to as an `f64`.
const COUNT_MAX: f64 = 9_007_199_254_740_991.0;

/// Unchecked options of one call. Times are in milliseconds; `None` means not given.
#[derive(Clone, Debug, Default)]
pub struct CallOptions<'a> {
    /// Name of a consistency level, as in [`Consistency::as_str`].
    pub consistency: Option<&'a str>,
    /// Number of owners that must answer a read.
    pub r: Option<i64>,
    /// Number of owners that must store a write.
    pub w: Option<i64>,
    /// Whether fallback nodes count for unavailable owners.
    pub sloppy: Option<bool>,
    /// Time limit of the whole call.
    pub timeout_ms: Option<f64>,
    /// Time to live of the value; 0 means that it never expires.
    pub ttl_ms: Option<f64>,
    /// The causal context of the writer, from an earlier read or write.
    pub context: Option<Context>,
    /// Write only if the key has no value. This and the next two need a strong bucket.
    pub if_absent: bool,
    /// Write only if the key has a value.
    pub if_present: bool,
    /// Write only if the key's value has this version.
    pub if_match: Option<u64>,
    /// Repeat the call whose error had this request. Needs a strong bucket.
    pub retry: Option<String>,
    /// Whether the caller is an event-loop thread, whose first poll must not wait for the disk.
    pub event_loop: bool,
}

impl CallOptions<'_> {
    /// Validates the options of a read.
    ///
    /// # Errors
    /// `InvalidArgument` for a value out of range or an option that only writes take.
    pub fn read(self) -> Result<ReadOptions> {
        for (name, given) in [
            ("w", self.w.is_some()),
            ("ttl", self.ttl_ms.is_some()),
            ("context", self.context.is_some()),
            ("if_absent", self.if_absent),
            ("if_present", self.if_present),
            ("if_match", self.if_match.is_some()),
            ("retry", self.retry.is_some()),
        ] {
            if given {
                return Err(Error::invalid(format!(
                    "{name} is for writes, and this is a read: leave it out"
                )));
            }
        }
        Ok(ReadOptions {
            consistency: self.consistency.map(Consistency::from_str).transpose()?,
            r: self.r.map(|r| owners("r", r)).transpose()?,
            timeout: self.timeout_ms.map(timeout).transpose()?,
            sloppy: self.sloppy,
            event_loop: self.event_loop,
        })
    }

    /// Validates the options of a write.
    ///
    /// # Errors
    /// `InvalidArgument` for a value out of range or an option that only reads take.
    pub fn write(self) -> Result<WriteOptions> {
        if self.r.is_some() {
            return Err(Error::invalid("r is for reads, and this is a write: use w"));
        }
        Ok(WriteOptions {
            consistency: self.consistency.map(Consistency::from_str).transpose()?,
            w: self.w.map(|w| owners("w", w)).transpose()?,
            timeout: self.timeout_ms.map(timeout).transpose()?,
            sloppy: self.sloppy,
            ttl: self.ttl_ms.map(ttl).transpose()?,
            condition: self.condition()?,
            context: self.context,
            retry: self.retry,
            event_loop: self.event_loop,
        })
    }
}

impl CallOptions<'_> {
    fn condition(&self) -> Result<Option<Condition>> {
        match (self.if_absent, self.if_present, self.if_match) {
            (false, false, None) => Ok(None),
            (true, false, None) => Ok(Some(Condition::Absent)),
            (false, true, None) => Ok(Some(Condition::Present)),
            (false, false, Some(version)) => {
                Ok(Some(Condition::Version(Version::from_number(version))))
            }
            _ => Err(Error::invalid(
                "a write has one condition: give only one of if_absent, if_present and if_match",
            )),
        }
    }
}

/// Unchecked options of `connect`, besides the addresses. `None` means not given.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConnectOptions {
    /// Token that authenticates a client without a certificate.
    pub token: Option<String>,
    /// The secret of the cluster, in place of certificates.
    pub secret: Option<Secret>,
    /// TLS certificates for the connections to members.
    pub tls: Option<TlsSettings>,
    /// The client's location path, used by the local consistency levels.
    pub location: Option<String>,
    /// Expected name of the cluster.
    pub cluster_name: Option<String>,
    /// Consistency level of an eventual default bucket.
    pub consistency: Option<String>,
    /// Whether calls to an eventual default bucket are sloppy.
    pub sloppy: Option<bool>,
    /// Default time limit of calls in milliseconds.
    pub timeout_ms: Option<f64>,
}

/// Shows no option, because the token is secret.
impl std::fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectOptions").finish_non_exhaustive()
    }
}

/// Parses node settings from the C API's option string, with the path as a separate argument.
///
/// # Errors
/// `InvalidArgument` that lists all mistakes.
pub fn settings_from_pairs(path: Option<&str>, pairs: &str) -> Result<Settings> {
    with_path(path, Settings::from_pairs(pairs)?)
}

/// Parses node settings from a JSON object, with the path as a separate argument.
///
/// # Errors
/// `InvalidArgument` that lists all mistakes.
pub fn settings_from_json(path: Option<&str>, json: &str) -> Result<Settings> {
    with_path(path, Settings::from_json(json)?)
}

/// Parses the options of `connect` from a JSON object.
///
/// # Errors
/// `InvalidArgument` for an unknown name or a value of the wrong type.
pub fn connect_from_json(json: &str) -> Result<ConnectOptions> {
    serde_json::from_str(json).map_err(|error| Error::invalid(format!("options: {error}")))
}

/// Parses node settings from a JSON object and the text of a settings file. The JSON object overrides the
/// file.
///
/// # Errors
/// `InvalidArgument` that lists all mistakes.
pub fn settings_over_file(path: Option<&str>, json: &str, file: &str) -> Result<Settings> {
    let mut builder = SettingsBuilder::default();
    builder.set_toml("config", file);
    builder.set_json(json);
    with_path(path, builder.settings()?)
}

fn with_path(path: Option<&str>, mut settings: Settings) -> Result<Settings> {
    match (path, &settings.path) {
        (Some(_), Some(_)) => {
            return Err(Error::invalid(
                "path is given twice: remove it from the options",
            ));
        }
        (Some(""), None) => {
            return Err(Error::invalid(
                "the path is empty: leave it out to keep data in memory",
            ));
        }
        (Some(path), None) => settings.path = Some(path.into()),
        (None, _) => {}
    }
    Ok(settings)
}

/// Converts a time limit in milliseconds.
///
/// # Errors
/// `InvalidArgument` unless it is above 0 and at most one day.
pub fn timeout(ms: f64) -> Result<Duration> {
    #[expect(clippy::cast_precision_loss, reason = "a day of milliseconds is exact")]
    let most = TIMEOUT_MS_MAX as f64;
    if ms.is_nan() || ms <= 0.0 || ms > most {
        return Err(Error::invalid(format!(
            "timeout={ms} ms is out of range: give more than 0, and at most a day"
        )));
    }
    duration("timeout", ms)
}

/// Converts the time to wait for another holder of a lock, in milliseconds; 0 fails at once.
///
/// # Errors
/// `InvalidArgument` if it is negative or above one day.
pub(crate) fn wait(ms: f64) -> Result<Duration> {
    if ms == 0.0 {
        return Ok(Duration::ZERO);
    }
    timeout(ms).map_err(|_| {
        Error::invalid(format!(
            "wait={ms} ms is out of range: give between 0 and a day"
        ))
    })
}

/// Converts a time to live in milliseconds; 0 means that the value never expires.
///
/// # Errors
/// `InvalidArgument` if it is negative or too long.
pub fn ttl(ms: f64) -> Result<Ttl> {
    if ms == 0.0 {
        Ok(Ttl::Never)
    } else {
        duration("ttl", ms).map(Ttl::After)
    }
}

/// Converts the maximum number of items of a scan.
///
/// # Errors
/// `InvalidArgument` if it is negative.
pub fn limit(limit: i64) -> Result<u64> {
    u64::try_from(limit).map_err(|_| {
        Error::invalid(format!(
            "limit={limit} is negative: leave it out to get all keys"
        ))
    })
}

/// Converts the bytes of a context token; empty bytes mean no context.
#[must_use]
pub fn context(token: Bytes) -> Option<Context> {
    (!token.is_empty()).then(|| Context::from_bytes(token))
}

/// Converts a number of things.
///
/// # Errors
/// `InvalidArgument` unless it is whole, at least 0, and exact as a float.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "checked before"
)]
pub fn count(name: &str, number: f64) -> Result<u64> {
    if !(0.0..=COUNT_MAX).contains(&number) || number.fract() != 0.0 {
        return Err(Error::invalid(format!(
            "{name}={number} is out of range: give a whole number from 0 to 2^53"
        )));
    }
    Ok(number as u64)
}

/// Narrows a number of things whose range the core checks.
pub(crate) fn small(name: &str, count: u64) -> Result<u32> {
    u32::try_from(count).map_err(|_| {
        Error::invalid(format!(
            "{name}={count} is too large: give a smaller number"
        ))
    })
}

fn owners(name: &str, count: i64) -> Result<u32> {
    u32::try_from(count).map_err(|_| {
        Error::invalid(format!(
            "{name}={count} is not a number of owners: give 1 to the bucket's n"
        ))
    })
}

/// Converts a time in milliseconds.
///
/// # Errors
/// `InvalidArgument` if it is negative or too long.
pub fn duration(name: &str, ms: f64) -> Result<Duration> {
    if !(0.0..=TIME_MS_MAX).contains(&ms) {
        return Err(Error::invalid(format!(
            "{name}={ms} ms is out of range: give 0, or up to 3,000 years"
        )));
    }
    Ok(Duration::from_secs_f64(ms / 1_000.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_option_that_is_out_of_range() {
        let read = |options: CallOptions<'_>| options.read().unwrap_err().message().to_owned();
        assert!(
            read(CallOptions {
                r: Some(-1),
                ..CallOptions::default()
            })
            .contains("r=-1")
        );
        assert!(
            read(CallOptions {
                w: Some(1),
                ..CallOptions::default()
            })
            .contains("for writes")
        );
        for bad in [0.0, -1.0, f64::NAN, f64::INFINITY, 1e12] {
            assert!(
                read(CallOptions {
                    timeout_ms: Some(bad),
                    ..CallOptions::default()
                })
                .contains("timeout=")
            );
        }
        assert!(
            read(CallOptions {
                consistency: Some("most"),
                ..CallOptions::default()
            })
            .contains("most")
        );
        let write = CallOptions {
            ttl_ms: Some(-0.5),
            ..CallOptions::default()
        }
        .write();
        assert!(write.unwrap_err().message().contains("ttl=-0.5"));
        let never = CallOptions {
            ttl_ms: Some(0.0),
            ..CallOptions::default()
        }
        .write()
        .unwrap();
        assert_eq!(never.ttl, Some(Ttl::Never));
    }

    #[test]
    fn a_path_is_given_once() {
        assert!(settings_from_pairs(Some("a"), "path=b").is_err());
        assert!(settings_from_pairs(Some(""), "").is_err());
        assert_eq!(
            settings_from_pairs(Some("a"), "n=1").unwrap().path,
            Some("a".into())
        );
    }
}
