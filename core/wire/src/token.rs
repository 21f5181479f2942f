//! The token with which a client proves its role. Only `reveal` shows it.

use std::fmt;

use ringkeep_base::error::{Error, Result};

/// The secret of a client without a certificate, 1 to `BYTES_MAX` bytes. Its `Debug` output hides the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(Box<str>);

impl Token {
    /// Maximum length of a token in bytes.
    pub const BYTES_MAX: usize = 256;

    /// Creates a token from its secret.
    ///
    /// # Errors
    /// `InvalidArgument` if the text is empty or too long. The message does not contain the text.
    pub fn new(text: impl Into<Box<str>>) -> Result<Self> {
        let text = text.into();
        if text.is_empty() || text.len() > Self::BYTES_MAX {
            let length = text.len();
            return Err(Error::invalid(format!(
                "a token has 1 to {} bytes, not {length}: create one with `ringkeep tools token`",
                Self::BYTES_MAX
            )));
        }
        Ok(Self(text))
    }

    /// Returns the secret.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}
