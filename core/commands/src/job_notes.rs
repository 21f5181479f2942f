//! The texts that a job carries beside its value. Most jobs have none, and then no record for them.

use bytes::Bytes;

use ringkeep_base::error::{Error, Result};

/// The most bytes of a `traceparent`. Version 00 has 55.
const TRACEPARENT_BYTES_MAX: usize = 128;
/// A longer error is cut off.
const ERROR_BYTES_MAX: usize = 1_000;

/// The notes of a job.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct JobNotes {
    /// The span that pushed the job, as in W3C Trace Context.
    pub traceparent: Option<String>,
    /// The reason for its last failure.
    pub error: Option<String>,
}

impl JobNotes {
    /// The notes of a new job.
    pub(crate) fn with_trace(traceparent: &[u8]) -> Result<Self> {
        if traceparent.len() > TRACEPARENT_BYTES_MAX
            || !traceparent.iter().all(u8::is_ascii_graphic)
        {
            return Err(Error::invalid(
                "traceparent is invalid: pass the header of W3C Trace Context",
            ));
        }
        Ok(Self::decode(traceparent))
    }

    /// Reads the line with the trace, and then the error.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
        let mut next = || {
            let line = lines.next().filter(|line| !line.is_empty())?;
            Some(String::from_utf8_lossy(line).into_owned())
        };
        Self {
            traceparent: next(),
            error: next(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let traceparent = self.traceparent.as_deref().unwrap_or_default();
        let error = Self::shortened(self.error.as_deref().unwrap_or_default());
        format!("{traceparent}\n{error}").into()
    }

    /// The part of an error that a job keeps.
    #[must_use]
    pub fn shortened(error: &str) -> &str {
        let mut ends = (0..=ERROR_BYTES_MAX.min(error.len())).rev();
        ends.find_map(|end| error.get(..end)).unwrap_or_default()
    }
}
