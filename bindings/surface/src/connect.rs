//! Merges the connection strings, addresses and options of a client into the options of the core.

use ringkeep_base::error::{Error, Result};
use ringkeep_store::remote;
use ringkeep_wire::Token;

use crate::options::{self, ConnectOptions};

/// Default address: a node on this machine.
const URI_DEFAULT: &str = "ringkeep://127.0.0.1:7400";

const SCHEME: &str = "ringkeep://";

/// Merges all connection strings, and collects their addresses. Different values of `consistency`, `sloppy` or
/// `timeout` are an error. For other options the last value wins, and `given` comes last.
pub(crate) fn merge(uris: &[String], given: ConnectOptions) -> Result<remote::ConnectOptions> {
    let mut merged = remote::ConnectOptions::default();
    for uri in uris {
        // In a list, an address may omit the scheme.
        let bare = uris.len() > 1 && !uri.contains("://");
        let parsed = remote::ConnectOptions::parse(&if bare {
            format!("{SCHEME}{uri}")
        } else {
            uri.clone()
        })?;
        merged.addresses.extend(parsed.addresses);
        once(
            "consistency",
            &mut merged.defaults.consistency,
            parsed.defaults.consistency,
        )?;
        once(
            "sloppy",
            &mut merged.defaults.sloppy,
            parsed.defaults.sloppy,
        )?;
        once(
            "timeout",
            &mut merged.defaults.timeout,
            parsed.defaults.timeout,
        )?;
        if !parsed.location.is_empty() {
            merged.location = parsed.location;
        }
        if !parsed.cluster_name.is_empty() {
            merged.cluster_name = parsed.cluster_name;
        }
        if parsed.tls.is_set() {
            merged.tls = parsed.tls;
        }
        merged.token = parsed.token.or(merged.token);
        merged.secret = parsed.secret.or(merged.secret);
    }
    if merged.addresses.is_empty() {
        merged.addresses = remote::ConnectOptions::parse(URI_DEFAULT)?.addresses;
    }
    let level = given.consistency.map(|name| name.parse()).transpose()?;
    once("consistency", &mut merged.defaults.consistency, level)?;
    once("sloppy", &mut merged.defaults.sloppy, given.sloppy)?;
    once(
        "timeout",
        &mut merged.defaults.timeout,
        given.timeout_ms.map(options::timeout).transpose()?,
    )?;
    if let Some(location) = given.location.filter(|location| !location.is_empty()) {
        merged.location = location;
    }
    if let Some(name) = given.cluster_name.filter(|name| !name.is_empty()) {
        merged.cluster_name = name;
    }
    if let Some(tls) = given.tls {
        // TLS was requested without files: fail instead of connecting without encryption.
        if !tls.is_set() {
            return tls.check().map(|()| merged);
        }
        merged.tls = tls;
    }
    merged.secret = given.secret.or(merged.secret);
    if let Some(token) = given.token {
        merged.token = Some(Token::new(token)?);
    }
    Ok(merged)
}

/// Sets an option, unless it is not given. Fails if it already has another value.
fn once<T: PartialEq>(name: &str, known: &mut Option<T>, given: Option<T>) -> Result<()> {
    match (&known, &given) {
        (Some(before), Some(now)) if before != now => Err(Error::invalid(format!(
            "{name} is given twice, with different values: remove one"
        ))),
        (_, None) => Ok(()),
        (_, Some(_)) => {
            *known = given;
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_and_options_are_put_together() {
        let uris = ["ringkeep://a:1,b:2?timeout=2s".to_owned(), "c:3".to_owned()];
        let given = ConnectOptions {
            consistency: Some("one".to_owned()),
            ..ConnectOptions::default()
        };
        let merged = merge(&uris, given).unwrap();
        assert_eq!(merged.addresses, ["a:1", "b:2", "c:3"]);
        assert_eq!(
            merged.defaults.consistency,
            Some(ringkeep_ring::Consistency::One)
        );
        let given = ConnectOptions {
            sloppy: Some(true),
            ..ConnectOptions::default()
        };
        assert_eq!(
            merge(&["ringkeep://a:1".to_owned()], given.clone())
                .unwrap()
                .defaults
                .sloppy,
            Some(true)
        );
        assert!(merge(&["ringkeep://a:1?sloppy=0".to_owned()], given).is_err());
        assert_eq!(
            merge(&[], ConnectOptions::default()).unwrap().addresses,
            ["127.0.0.1:7400"]
        );
    }

    #[test]
    fn contradictory_options_are_refused() {
        let uris = ["ringkeep://a:1?timeout=2s".to_owned()];
        let given = ConnectOptions {
            timeout_ms: Some(500.0),
            ..ConnectOptions::default()
        };
        assert!(
            merge(&uris, given)
                .unwrap_err()
                .message()
                .contains("timeout is given twice")
        );
        assert!(
            merge(&["a:1".to_owned()], ConnectOptions::default()).is_err(),
            "a single address must be a connection string"
        );
    }
}
