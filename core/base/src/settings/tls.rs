//! The TLS settings of a node or client.

use std::path::{Path, PathBuf};

use super::path::check_path;
use super::table::define_settings;
use crate::error::{Error, Result};

define_settings! {
    /// TLS certificates for all connections, as paths of PEM files or as PEM text. Nodes need `cert`, `key`
    /// and `ca`. Without them or a `secret`, traffic is unencrypted. Changed files are loaded again. If
    /// that fails, the old ones stay in use.
    pub struct TlsSettings {
        /// The certificate of this process, followed by any intermediate certificates.
        cert: Option<PathBuf> = None;
        /// The private key of this process.
        key: Option<PathBuf> = None;
        /// The certificate authority of the cluster. All certificates that it has signed are accepted.
        ca: Option<PathBuf> = None;
        /// For nodes: the TOML file with the tokens of clients without a certificate. `ringkeep tools token` writes
        /// it.
        tokens: Option<PathBuf> = None;
    }
}

impl Eq for TlsSettings {}

impl TlsSettings {
    /// The error for settings that lack a file.
    pub const INCOMPLETE: &str =
        "tls needs cert, key and ca: set all three, or create them with `ringkeep tools certs`";

    /// Checks the settings of a client, which needs no certificate if it has a token.
    ///
    /// # Errors
    /// `InvalidArgument` if a file is missing, or if a token would be sent unencrypted.
    pub fn check_client(&self, has_token: bool) -> Result<()> {
        self.check_paths()?;
        match (has_token, self.is_set()) {
            (false, false) => Ok(()),
            (true, _) if self.ca.is_none() => Err(Error::invalid(
                "a token needs tls.ca: without TLS, it would be sent unencrypted. Set tls.ca to the \
                    cluster's authority",
            )),
            (true, _) if self.cert.is_none() && self.key.is_none() => Ok(()),
            _ => self.check(),
        }
    }

    /// Checks the settings of a node.
    ///
    /// # Errors
    /// `InvalidArgument` if a file is missing.
    pub fn check(&self) -> Result<()> {
        self.check_paths()?;
        let whole = [&self.cert, &self.key, &self.ca]
            .into_iter()
            .all(Option::is_some);
        if whole {
            Ok(())
        } else {
            Err(Error::invalid(Self::INCOMPLETE))
        }
    }

    pub(super) fn check_paths(&self) -> Result<()> {
        for (name, value) in [
            ("tls.cert", &self.cert),
            ("tls.key", &self.key),
            ("tls.ca", &self.ca),
        ] {
            if let Some(path) = value.as_deref()
                && pem_text(path).is_none()
            {
                check_path(name, path)?;
            }
        }
        if let Some(path) = self.tokens.as_deref() {
            check_path("tls.tokens", path)?;
        }
        Ok(())
    }

    /// Whether any file is set.
    #[must_use]
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }
}

/// Returns the value of `cert`, `key` or `ca` if it is PEM text and not a path.
#[must_use]
pub fn pem_text(value: &Path) -> Option<&str> {
    value.to_str().filter(|text| text.contains("-----BEGIN"))
}
