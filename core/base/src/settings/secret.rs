//! The shared secret of a cluster, which replaces certificate files. It is never printed or serialised.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

use super::TlsSettings;
use crate::error::{Error, Result};
use crate::secrets::HIDDEN;

/// Minimum length of a secret: 128 bits in hexadecimal digits. Anyone who can connect can test guesses offline.
const CHARACTERS_MIN: usize = 32;
/// Maximum number of secrets. A rotation needs two, and each one makes handshakes slower.
const SECRETS_MAX: usize = 8;

/// One secret, or several that are separated by commas.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Wraps a text. A node or client checks it when it starts.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns each secret without the white space around it, such as the line break of a file.
    pub fn reveal(&self) -> impl Iterator<Item = &str> {
        self.0.split(',').map(str::trim)
    }

    /// Checks the secrets, and that there are no certificates besides them.
    ///
    /// # Errors
    /// `InvalidArgument`. The message contains no part of a secret.
    pub fn check(&self, tls: &TlsSettings) -> Result<()> {
        self.check_length("secret")?;
        if tls.cert.is_some() || tls.key.is_some() || tls.ca.is_some() {
            return Err(Error::invalid(
                "secret replaces tls.cert, tls.key and tls.ca: set either the secret or the certificates",
            ));
        }
        tls.check_paths()
    }

    /// Checks the length and the number of the secrets in the setting with this name.
    pub(super) fn check_length(&self, name: &str) -> Result<()> {
        let shortest = self
            .reveal()
            .map(|secret| secret.chars().count())
            .min()
            .unwrap_or(0);
        let fault = if shortest < CHARACTERS_MIN {
            format!(
                "has {shortest} characters, but needs {CHARACTERS_MIN}: run `ringkeep secret` for a new one"
            )
        } else if self.reveal().count() > SECRETS_MAX {
            format!("lists more than {SECRETS_MAX} secrets: remove the old ones")
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("{name} {fault}")))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// The placeholder is too short for a secret, so settings that are read back are refused.
impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(HIDDEN)
    }
}

#[cfg(test)]
mod tests {
    use crate::Settings;

    const SECRET: &str = "correct-horse-battery-staple-pony";

    #[test]
    fn a_secret_allows_other_machines_and_is_never_shown() {
        let pairs =
            format!("listen=10.0.0.1:7400&tls.tokens=tokens.toml&secret={SECRET}%0A,%20{SECRET}2");
        let settings = Settings::from_pairs(&pairs).unwrap();
        settings.validate().unwrap();
        let secrets: Vec<_> = settings.secret.as_ref().unwrap().reveal().collect();
        assert_eq!(secrets, [SECRET, &format!("{SECRET}2")]);
        let json = serde_json::to_string(&settings).unwrap();
        let shown = format!("{settings:?} {:?} {json}", settings.groups());
        assert!(!shown.contains("horse"), "{shown}");
        assert!(Settings::from_json(&json).unwrap().validate().is_err());
    }

    #[test]
    fn a_wrong_secret_is_refused_without_being_shown() {
        for (pairs, reason) in [
            ("secret=".to_owned(), "has 0 characters"),
            ("secret=horse".to_owned(), "has 5 characters"),
            (format!("secret={SECRET},horse"), "has 5 characters"),
            (format!("secret={SECRET},"), "has 0 characters"),
            (format!("secret={}", [SECRET; 9].join(",")), "more than 8"),
            (
                format!("secret={SECRET}&tls.ca=ca.pem"),
                "either the secret or the certificates",
            ),
            (format!("secret={SECRET}&horse"), "has no '='"),
        ] {
            let error = Settings::from_pairs(&pairs)
                .and_then(|settings| settings.validate())
                .unwrap_err();
            assert!(
                error.message().contains(reason) && !error.message().contains("horse"),
                "{error}"
            );
        }
    }
}
