//! Checks the settings of the archive. No message quotes its URL, which may contain credentials by mistake.

use std::path::{Component, Path, PathBuf};

use percent_encoding::percent_decode_str;
use ringkeep_platform::files::path_of_url;

use super::Settings;
use crate::error::{Error, Result};

const DIRECTORY: &str = "file://";
const CLOUDS: [&str; 3] = ["s3://", "gs://", "az://"];

/// Checks the form of the URL of an archive.
///
/// # Errors
/// `InvalidArgument` with the reason.
pub fn check_archive_url(url: &str) -> Result<()> {
    let in_cloud = CLOUDS.iter().find_map(|scheme| url.strip_prefix(scheme));
    let fault = match (url.strip_prefix(DIRECTORY), in_cloud) {
        (None, None) => "must begin with s3://, gs://, az:// or file://",
        (Some(path), _) if !path.starts_with('/') && path_of_url(path).is_none() => {
            "needs an absolute path: write file:///directory, with three slashes"
        }
        (_, Some(rest)) if rest.contains('@') => {
            "has credentials: give them in the variables of the cloud, such as AWS_ACCESS_KEY_ID"
        }
        (_, Some(rest)) if rest.is_empty() || rest.starts_with(['/', '?']) => {
            "names no bucket: write it like s3://bucket/prefix"
        }
        _ => return Ok(()),
    };
    Err(Error::invalid(format!("the URL of the archive {fault}")))
}

pub(super) fn check(settings: &Settings, faults: &mut Vec<String>) {
    if let Some(secret) = &settings.archive_secret
        && let Err(error) = secret.check_length("archive_secret")
    {
        faults.push(error.message().to_owned());
    }
    let Some(url) = &settings.archive else {
        return;
    };
    if settings.archive_interval_ms > settings.archive_silence_ms / 3 {
        faults.push(format!(
            "archive_interval_ms={} is more than a third of archive_silence_ms={}: lower it, or raise the other",
            settings.archive_interval_ms, settings.archive_silence_ms
        ));
    }
    if let Err(error) = check_archive_url(url) {
        faults.push(error.message().to_owned());
    } else if let Some(directory) = url.strip_prefix(DIRECTORY) {
        let directory = percent_decode_str(directory).decode_utf8_lossy();
        if let Some(data) = &settings.path
            && path_of_url(&directory).is_some_and(|archive| is_inside(archive, data))
        {
            faults.push(
                "the archive is inside path, so it would be lost with it: choose another directory"
                    .to_owned(),
            );
        }
    } else if settings.secret_of_archive().is_none() && !settings.insecure {
        faults.push(
            "the archive would not be encrypted: set secret or archive_secret, or set insecure to allow it".to_owned(),
        );
    }
}

/// Compares the names only, so it does not see through symbolic links.
fn is_inside(inner: &Path, outer: &Path) -> bool {
    let Ok(outer) = std::path::absolute(outer) else {
        return false;
    };
    without_dots(inner).starts_with(without_dots(&outer))
}

fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "correct-horse-battery-staple-pony";

    fn validate(pairs: &str) -> Result<()> {
        Settings::from_pairs(pairs)?.validate()
    }

    #[test]
    fn an_archive_is_accepted_in_a_directory_and_encrypted_in_a_cloud() {
        for pairs in [
            "archive=file:///srv/data-archive&path=/srv/data".to_owned(),
            "archive=file:///srv/data/../archive&path=/srv/data".to_owned(),
            "archive=file:///a&archive_interval_ms=100&archive_silence_ms=300".to_owned(),
            "archive=s3://bucket?region=eu-west-1&insecure=true".to_owned(),
            format!("archive=s3://bucket/app&secret={SECRET}"),
            format!("archive=gs://bucket/app&archive_secret={SECRET}"),
        ] {
            validate(&pairs).unwrap();
        }
    }

    #[test]
    fn wrong_settings_of_the_archive_are_refused_without_showing_secrets() {
        for (pairs, reason) in [
            ("archive=", "must begin with"),
            ("archive=/srv/archive", "must begin with"),
            ("archive=https://horse/app", "must begin with"),
            ("archive=file://archive", "absolute path"),
            ("archive=s3:///app", "names no bucket"),
            ("archive=s3://key:hor/horse@bucket/app", "has credentials"),
            ("archive=az://?horse", "names no bucket"),
            ("archive=s3://bucket/app", "would not be encrypted"),
            ("archive=file:///srv/data&path=/srv/data/", "inside path"),
            (
                "archive=file:///srv/x/../data/a&path=/srv/./data",
                "inside path",
            ),
            ("archive=file:///a&archive_interval_ms=15001", "a third"),
            ("archive_secret=horse", "archive_secret has 5 characters"),
            ("archive_secret=half&horse", "has no '='"),
        ] {
            let error = validate(pairs).unwrap_err();
            assert!(error.message().contains(reason), "{pairs}: {error}");
            assert!(!error.message().contains("horse"), "{error}");
        }
    }
}
