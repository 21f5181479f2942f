//! The token file of a node: a TOML file with one table per token, `[name]` with `sha256`, `role` and
//! optional `buckets`. It contains only hashes, so that reading it gives no access.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ring::digest::{SHA256, digest};
use serde::Deserialize;

use super::grant::Grant;
use super::principal::principal_id;
use super::token::Token;
use ringkeep_base::AccessLevel;
use ringkeep_base::env::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::reread::Reread;
use ringkeep_base::settings::{TlsSettings, absolute_path};

/// How often to check the file for changes. A revoked token stays valid for about this long.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenEntry {
    sha256: String,
    role: AccessLevel,
    buckets: Option<BTreeSet<String>>,
}

/// Access rights by token hash.
type Grants = Arc<BTreeMap<String, Grant>>;

/// The tokens in a file. The file is read again whenever it changes.
#[derive(Debug)]
pub struct Tokens {
    path: PathBuf,
    known: Reread<Grants>,
    /// Incremented each time a changed file takes effect.
    edition: AtomicU64,
}

impl Tokens {
    /// Opens the token file that the settings name, if any.
    ///
    /// # Errors
    /// The same as for `open`.
    pub fn of(settings: &TlsSettings) -> Result<Option<Self>> {
        settings.tokens.as_deref().map(Self::open).transpose()
    }

    /// Reads a token file.
    ///
    /// # Errors
    /// `InvalidArgument` with the file name and the fault.
    pub fn open(path: &Path) -> Result<Self> {
        let path = absolute_path(path);
        let known = Reread::new(vec![path.clone()], || read(&path))?;
        Ok(Self {
            path,
            known,
            edition: AtomicU64::new(0),
        })
    }

    /// Returns the access rights of a token.
    ///
    /// # Errors
    /// `Unauthorized` if the token is not in the file.
    pub fn grant(&self, token: &Token) -> Result<Grant> {
        let unknown = || {
            Error::new(
                ErrorKind::Unauthorized,
                "the token is not known here: check it, and that tls.tokens of this node lists it",
            )
        };
        self.current()
            .get(&hash(token))
            .cloned()
            .ok_or_else(unknown)
    }

    /// Returns a number that changes with every change of the file. It is cheap to read. To cache the result
    /// of `grant`, read the edition before you call `grant`.
    #[must_use]
    pub fn edition(&self) -> u64 {
        self.edition.load(Ordering::Acquire)
    }

    /// Checks the file regularly, so that changes also affect clients that are already connected.
    pub async fn keep(self: Arc<Self>, env: Env) {
        loop {
            env.sleep(RELOAD_INTERVAL).await;
            self.current();
        }
    }

    fn current(&self) -> Grants {
        self.known.current("tokens", || {
            let grants = read(&self.path)?;
            // Readers of the new edition wait for the lock that is held here, and then get the new tokens.
            self.edition.fetch_add(1, Ordering::Release);
            Ok(grants)
        })
    }
}

/// Returns the SHA-256 hash of a token in hexadecimal, as in the token file.
#[must_use]
pub fn hash(token: &Token) -> String {
    let mut text = String::with_capacity(64);
    for byte in digest(&SHA256, token.reveal().as_bytes()).as_ref() {
        let _written = write!(text, "{byte:02x}");
    }
    text
}

fn read(path: &Path) -> Result<Grants> {
    let fault = |what: &str| Error::invalid(format!("tls.tokens {}: {what}", path.display()));
    let text = fs::read_to_string(path).map_err(|error| fault(&error.to_string()))?;
    let entries: BTreeMap<String, TokenEntry> =
        toml::from_str(&text).map_err(|error| fault(&without_values(&text, &error)))?;
    let mut grants = BTreeMap::new();
    for (
        name,
        TokenEntry {
            sha256,
            role,
            buckets,
        },
    ) in entries
    {
        if sha256.len() != 64
            || !sha256
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        {
            return Err(fault(&format!(
                "sha256 of {name:?} is not a hash of 64 lower-case hexadecimal digits"
            )));
        }
        let id = principal_id("token", name.as_bytes());
        let token = Some(name.as_str().into());
        let grant = Grant {
            id,
            token,
            buckets: buckets.map(Arc::new),
            ..Grant::of(role)
        };
        if grants.insert(sha256, grant).is_some() {
            return Err(fault(&format!(
                "{name:?} is the same token as another: remove one of them"
            )));
        }
    }
    Ok(Arc::new(grants))
}

/// Describes a parse error without the value that caused it, which may be a token in plain text.
fn without_values(text: &str, error: &toml::de::Error) -> String {
    let before = error
        .span()
        .and_then(|span| text.get(..span.start))
        .unwrap_or_default();
    let line = 1 + before.matches('\n').count();
    let message = error.message();
    let expected = if message.starts_with("unknown field") {
        None
    } else {
        message.rfind("expected ").and_then(|at| message.get(at..))
    };
    format!("line {line}: {}", expected.unwrap_or(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_says_what_each_token_is_good_for_and_is_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens.toml");
        let token = Token::new("abc").unwrap();
        assert_eq!(
            hash(&token),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
        let entry = format!(
            "[web]\nsha256 = \"{}\"\nrole = \"writer\"\nbuckets = [\"carts\"]\n",
            hash(&token)
        );
        fs::write(&path, entry).unwrap();
        let tokens = Tokens::open(&path).unwrap();
        let grant = tokens.grant(&token).unwrap();
        assert_eq!(
            (grant.token.as_deref(), grant.level),
            (Some("web"), AccessLevel::Writer)
        );
        assert!(grant.buckets.unwrap().contains("carts"));
        fs::write(&path, "[web").unwrap();
        assert!(
            tokens.grant(&token).is_ok(),
            "the old tokens stay valid if the new file is invalid"
        );
        assert_eq!(tokens.edition(), 0);
        fs::write(&path, "").unwrap();
        assert_eq!(
            tokens.grant(&token).unwrap_err().kind(),
            ErrorKind::Unauthorized
        );
        assert_eq!(tokens.edition(), 1);
    }

    #[test]
    fn an_invalid_token_file_is_refused_with_line_and_reason() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens.toml");
        let hash = "0".repeat(64);
        for (text, reason) in [
            (
                "[a]\nrole = \"reader\"\nsha256 = \"x\"".to_owned(),
                "not a hash",
            ),
            (
                format!("[a]\nrole = \"SECRET\"\nsha256 = \"{hash}\""),
                "line 2: expected one of `reader`",
            ),
            (
                format!("[a]\nrole = \"reader\"\nsha256 = \"{hash}\"\ncolour = 1"),
                "line 4: unknown field `colour`",
            ),
            (
                "[a]\nrole = \"reader\"\ntoken = \"SECRET\"".to_owned(),
                "line 3: unknown field `token`",
            ),
            ("a = \"SECRET\"".to_owned(), "line 1: expected"),
            ("[a]\ntoken = SECRET".to_owned(), "line 2"),
        ] {
            fs::write(&path, text).unwrap();
            let error = Tokens::open(&path).unwrap_err();
            assert!(
                error.message().contains(reason) && error.message().contains("tokens.toml"),
                "{error}"
            );
            assert!(!error.message().contains("SECRET"), "{error}");
        }
        assert!(Tokens::open(&directory.path().join("none")).is_err());
    }
}
