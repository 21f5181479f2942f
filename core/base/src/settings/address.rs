//! Parses the addresses in settings and connection strings.

use std::net::IpAddr;

use crate::error::{Error, Result};

/// Splits `host:port`. An IPv6 host must be in brackets.
///
/// # Errors
/// `InvalidArgument` with the address and the fault.
pub fn parse_address(address: &str) -> Result<(String, u16)> {
    let fault =
        |what: &str| Error::invalid(format!("address {address:?} {what}; expected host:port"));
    let (host, port) = address
        .rsplit_once(':')
        .ok_or_else(|| fault("has no port"))?;
    let port = port
        .parse()
        .map_err(|_| fault("has no port between 0 and 65535"))?;
    let host = match host.strip_prefix('[') {
        Some(rest) => rest
            .strip_suffix(']')
            .ok_or_else(|| fault("has an unclosed bracket"))?,
        None if host.contains(':') => return Err(fault("needs brackets around IPv6")),
        None => host,
    };
    // The limits of DNS. A token is longer than a label, so it is never sent to a name server.
    let is_long = host.len() > 253 || host.split('.').any(|label| label.len() > 63);
    if host.is_empty()
        || is_long
        || host
            .chars()
            .any(|c| c.is_whitespace() || c == '/' || c == '@')
    {
        return Err(fault("has no valid host"));
    }
    Ok((host.to_owned(), port))
}

/// Whether a host is a loopback address, which only this machine can reach.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Checks the address to which a host name in `listen` leads. On Debian, a machine's own name leads to
/// 127.0.1.1, which other nodes cannot reach.
///
/// # Errors
/// `InvalidArgument` if only this machine can reach the address.
pub fn check_bound(listen: &str, bound: &str) -> Result<()> {
    let (name, _) = parse_address(listen)?;
    let is_name = name != "localhost" && name.parse::<IpAddr>().is_err();
    let is_local = |(host, _): (String, u16)| {
        host.parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback() || address.is_unspecified())
    };
    if is_name && parse_address(bound).is_ok_and(is_local) {
        return Err(Error::invalid(format!(
            "listen: {name} leads to {bound}, which other nodes cannot reach: set advertise to this node's \
            own address"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_names_or_bracketed_ipv6() {
        assert_eq!(
            parse_address("[::1]:7400").unwrap(),
            ("::1".to_owned(), 7400)
        );
        assert_eq!(
            parse_address("db-1.local:0").unwrap(),
            ("db-1.local".to_owned(), 0)
        );
        for bad in [
            "",
            "host",
            ":1",
            "::1:7400",
            "[::1:7400",
            "host:70000",
            "a b:1",
        ] {
            assert!(parse_address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_host_name_must_not_lead_to_loopback() {
        for bound in ["127.0.1.1:7400", "[::1]:7400", "0.0.0.0:7400"] {
            let error = check_bound("db1.example:7400", bound).unwrap_err();
            assert!(error.message().contains("advertise"), "{error}");
        }
        for (listen, bound) in [
            ("db1.example:0", "10.0.0.1:7400"),
            ("localhost:0", "127.0.0.1:7400"),
            ("127.0.0.1:0", "127.0.0.1:7400"),
        ] {
            check_bound(listen, bound).unwrap();
        }
    }
}
