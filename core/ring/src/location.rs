//! Location of a node, as a path `cloud/region/zone`. The whole path identifies the zone, the next-to-last
//! part the data centre, and everything before it the cloud.

use std::fmt;

use ringkeep_base::secrets::check_public;
use ringkeep_base::{Error, Result};
use serde::{Deserialize, Serialize};

/// Data centre of locations that name none.
pub const DATA_CENTRE_DEFAULT: &str = "default";

/// Maximum length of a location in bytes.
pub const LOCATION_BYTES_MAX: usize = 256;

/// Maximum number of parts in a location.
pub const LOCATION_PARTS_MAX: usize = 8;

/// A node's location. Missing parts are the outer ones: `region/zone` has no cloud, and `zone` is in the data
/// centre `default`. A node without a location counts as a separate zone there.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Location(String);

impl Location {
    /// Parses a location.
    ///
    /// # Errors
    /// `InvalidArgument` for more than 256 bytes or 8 parts, an empty part, or a control character.
    pub fn parse(path: &str) -> Result<Self> {
        if path.len() > LOCATION_BYTES_MAX || path.split('/').count() > LOCATION_PARTS_MAX {
            return Err(Error::invalid(format!(
                "location is longer than {LOCATION_BYTES_MAX} bytes or {LOCATION_PARTS_MAX} parts: \
                    shorten it, as in eu/zone1/rack2"
            )));
        }
        if !path.is_empty() && path.split('/').any(str::is_empty) {
            return Err(Error::invalid(format!(
                "location {path:?} has an empty part: write it like eu/zone1/rack2"
            )));
        }
        if path.chars().any(char::is_control) {
            return Err(Error::invalid(
                "location has a control character: write it like eu/zone1/rack2",
            ));
        }
        check_public("location", path)?;
        Ok(Self(path.to_owned()))
    }

    /// Returns the path as given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the data centre: the next-to-last part, or `default`.
    #[must_use]
    pub fn data_centre(&self) -> &str {
        self.0.rsplit('/').nth(1).unwrap_or(DATA_CENTRE_DEFAULT)
    }

    /// Returns the part before the data centre, which may be empty.
    #[must_use]
    pub fn cloud(&self) -> &str {
        let mut parts = self.0.rsplitn(3, '/');
        parts.nth(2).unwrap_or("")
    }

    /// Returns the zone, which is the whole path. `None` if the location is empty.
    #[must_use]
    pub fn zone(&self) -> Option<&str> {
        if self.0.is_empty() {
            None
        } else {
            Some(&self.0)
        }
    }
}

impl TryFrom<String> for Location {
    type Error = Error;

    fn try_from(path: String) -> Result<Self> {
        Self::parse(&path)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_read_from_the_narrow_end() {
        let parts = |path: &str| {
            let location = Location::parse(path).unwrap();
            (
                location.cloud().to_owned(),
                location.data_centre().to_owned(),
                location.zone().map(str::to_owned),
            )
        };
        let expect =
            |a: &str, b: &str, c: Option<&str>| (a.to_owned(), b.to_owned(), c.map(str::to_owned));
        assert_eq!(parts(""), expect("", "default", None));
        assert_eq!(parts("a"), expect("", "default", Some("a")));
        assert_eq!(parts("eu/a"), expect("", "eu", Some("eu/a")));
        assert_eq!(parts("aws/eu/a"), expect("aws", "eu", Some("aws/eu/a")));
        assert_eq!(
            parts("x/aws/eu/a"),
            expect("x/aws", "eu", Some("x/aws/eu/a"))
        );
    }

    #[test]
    fn malformed_paths_are_refused() {
        for bad in [
            "/",
            "a//b",
            "a/",
            "/a",
            "1/2/3/4/5/6/7/8/9",
            "a\nb",
            &"x".repeat(257),
        ] {
            assert!(Location::parse(bad).is_err(), "{bad:?}");
        }
    }
}
