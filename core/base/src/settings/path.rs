//! Checks and resolves the paths in settings and arguments.

use std::path::{Component, Path, PathBuf};

use super::{Settings, TlsSettings};
use crate::error::{Error, Result};

/// Refuses texts that the file system would accept as a relative path, although they mean something else.
/// `s3://x/y` would create the directory `s3:`, for example.
///
/// # Errors
/// `InvalidArgument` with the reason. The message does not quote the text, which may be a secret.
pub fn check_path(name: &str, path: &Path) -> Result<()> {
    let text = path.to_string_lossy();
    // Python's `pathlib` turns `://` into `:/`. One letter is a drive.
    let is_scheme = |scheme: &str| {
        scheme.len() > 1
            && scheme.starts_with(|letter: char| letter.is_ascii_alphabetic())
            && scheme
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"+.-".contains(&byte))
    };
    let fault = if text.contains('\n') || text.contains("-----BEGIN") {
        "is the content of a file: give the path of the file"
    } else if text
        .split_once(":/")
        .is_some_and(|(scheme, _)| is_scheme(scheme))
        || text.starts_with("file:")
    {
        "is a URL: give a path on this machine"
    } else if path.starts_with("~") {
        "begins with ~, which only a shell expands: give the whole path"
    } else if text == ":memory:" {
        "is :memory:, but a node keeps its data in memory if it has no path"
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!("{name} {fault}")))
}

/// Returns a path that stays valid if the program changes its working directory. PEM text, and all else that
/// [`check_path`] refuses, stays as it is.
#[must_use]
pub fn absolute_path(path: &Path) -> PathBuf {
    if check_path("path", path).is_err() {
        return path.to_owned();
    }
    // `../data` must stay valid if the working directory is removed.
    let is_step = |part: &Component<'_>| matches!(part, Component::CurDir | Component::ParentDir);
    let steps: PathBuf = path.components().take_while(is_step).collect();
    let resolved = match (std::fs::canonicalize(&steps), path.strip_prefix(&steps)) {
        (Ok(start), Ok(rest)) if cfg!(unix) => Ok(start.join(rest)),
        _ => std::path::absolute(path),
    };
    resolved.unwrap_or_else(|_| path.to_owned())
}

impl Settings {
    /// Resolves relative paths against the present working directory. Opening a node does this.
    #[must_use]
    pub fn with_absolute_paths(self) -> Self {
        Self {
            path: self.path.as_deref().map(absolute_path),
            tls: self.tls.with_absolute_paths(),
            ..self
        }
    }
}

impl TlsSettings {
    /// Resolves relative paths against the present working directory.
    #[must_use]
    pub fn with_absolute_paths(&self) -> Self {
        Self {
            cert: self.cert.as_deref().map(absolute_path),
            key: self.key.as_deref().map(absolute_path),
            ca: self.ca.as_deref().map(absolute_path),
            tokens: self.tokens.as_deref().map(absolute_path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn an_absolute_path_does_not_lead_through_the_working_directory() {
        let here = std::env::current_dir().unwrap();
        let above = here.parent().unwrap();
        for (given, expected) in [
            ("data", here.join("data")),
            ("./../data", above.join("data")),
            ("link/../data", here.join("link/../data")),
            ("/data", "/data".into()),
            ("s3://x", "s3://x".into()),
            ("", "".into()),
        ] {
            assert_eq!(absolute_path(Path::new(given)), expected);
        }
    }

    #[test]
    fn a_text_that_is_not_meant_as_a_path_is_refused() {
        for bad in [
            "s3://x/y",
            "s3:/x/y",
            "file:///data",
            "file:data",
            "~/data",
            ":memory:",
            "a = 1\n",
            "-----BEGIN KEY",
        ] {
            assert!(check_path("path", Path::new(bad)).is_err(), "{bad}");
        }
        for good in ["data", "./s3:/x", "/srv/12:30/a", "12:30/a", "~data", "a/~"] {
            check_path("path", Path::new(good)).unwrap();
        }
    }
}
