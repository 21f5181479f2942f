//! Connection strings such as `ringkeep://host:port,host:port?timeout=2s`.

use std::time::Duration;

use crate::Defaults;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::{Secret, TlsSettings, parse_address, parse_pairs};
use ringkeep_base::{SettingsBuilder, Variables};
use ringkeep_wire::Token;

const SCHEME: &str = "ringkeep://";
/// Default port.
const PORT: u16 = 7_400;
/// Maximum number of addresses, enough for all members of one data centre in a large cluster.
const ADDRESSES_MAX: usize = 256;

/// Options from a connection string.
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    /// Addresses of members. The client learns the others from any of them.
    pub addresses: Vec<String>,
    /// Defaults for calls without options.
    pub defaults: Defaults,
    /// Location of the client. It prefers members in the same data centre.
    pub location: String,
    /// The secret of the cluster, in place of certificates.
    pub secret: Option<Secret>,
    /// Encrypts backups, in place of `secret`.
    pub archive_secret: Option<Secret>,
    /// TLS certificates. Without them or a secret, connections are unencrypted.
    pub tls: TlsSettings,
    /// Access token, for clients without a certificate.
    pub token: Option<Token>,
    /// Expected cluster name. Members of other clusters are rejected.
    pub cluster_name: String,
    /// The default time of `close`, if it is not that of `timeouts.close_ms`.
    pub close_ms: Option<u64>,
}

impl ConnectOptions {
    /// Parses a connection string. `docs/API.md` explains the parameters: `consistency`, `sloppy` (0 or 1), `timeout` (`500ms`, `2s`,
    /// seconds), `location`, `cluster_name`, `secret`, `tls.cert`, `tls.key`, `tls.ca` and `token`.
    ///
    /// # Errors
    /// `InvalidArgument` with the invalid part.
    pub fn parse(uri: &str) -> Result<Self> {
        let shown = without_secrets(uri);
        let fault = |what: &str| Error::invalid(format!("connection string {shown:?} {what}"));
        let rest = uri
            .strip_prefix(SCHEME)
            .ok_or_else(|| fault("does not begin with ringkeep://"))?;
        let (hosts, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let hosts = hosts.strip_suffix('/').unwrap_or(hosts);
        if hosts.contains('/') {
            return Err(fault("has a path; a bucket is opened by its name"));
        }
        // An `@` after an equals sign may be part of a token.
        if rest
            .find('@')
            .is_some_and(|at| rest.find('=').is_none_or(|equals| at < equals))
        {
            return Err(fault("has credentials: a token is given as ?token="));
        }
        if hosts.contains(['&', '=']) {
            return Err(fault("has parameters that do not follow a question mark"));
        }
        let mut options = Self::default();
        for host in hosts.split(',') {
            if host.is_empty() {
                return Err(fault("has an empty address"));
            }
            options.addresses.push(with_port(host)?);
        }
        if options.addresses.len() > ADDRESSES_MAX {
            return Err(fault("has more than 256 addresses"));
        }
        for (name, value) in parse_pairs(parameters)? {
            match name.as_str() {
                "consistency" => options.defaults.consistency = Some(value.parse()?),
                "sloppy" => options.defaults.sloppy = Some(parse_flag(&name, &value)?),
                "timeout" => options.defaults.timeout = Some(parse_duration(&value)?),
                "location" => options.location = value,
                "cluster_name" => options.cluster_name = value,
                "secret" => options.secret = Some(Secret::new(value)),
                "tls.cert" => options.tls.cert = Some(value.into()),
                "tls.key" => options.tls.key = Some(value.into()),
                "tls.ca" => options.tls.ca = Some(value.into()),
                "token" => options.token = Some(Token::new(value)?),
                // The name may be part of a token with an unescaped `&`, so do not show it.
                _ if options.token.is_some() || options.secret.is_some() => {
                    return Err(fault("has an unknown parameter after the token or secret"));
                }
                _ => return Err(fault(&format!("has the unknown parameter {name:?}"))),
            }
        }
        Ok(options)
    }

    /// Adds the options that the connection string lacks from environment variables. `RINGKEEP_TOKEN` replaces
    /// its token.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown variable or an invalid value.
    pub fn with_variables(mut self, variables: &Variables) -> Result<Self> {
        let mut builder = SettingsBuilder::default();
        variables.apply(&mut builder);
        let settings = builder.settings()?;
        if self.defaults.timeout.is_none() && variables.get("timeout_ms").is_some() {
            self.defaults.timeout = Some(crate::check_timeout(settings.timeout())?);
        }
        self.close_ms.get_or_insert(settings.timeouts.close_ms);
        self.archive_secret = self.archive_secret.or(settings.archive_secret);
        if self.location.is_empty() {
            self.location = settings.location;
        }
        if self.cluster_name.is_empty() {
            self.cluster_name = settings.cluster_name.unwrap_or_default();
        }
        if self.secret.is_none() && !self.tls.is_set() {
            self.secret = settings.secret;
            self.tls = TlsSettings {
                tokens: None,
                ..settings.tls
            };
        }
        self.token = variables
            .get("token")
            .map(Token::new)
            .transpose()?
            .or(self.token);
        Ok(self)
    }
}

/// Returns the part that is safe to show: no parameters, and only the scheme if credentials may be in it.
fn without_secrets(uri: &str) -> &str {
    let plain = uri.split('?').next().unwrap_or_default();
    if uri.contains('@') || plain.contains('=') {
        return plain
            .split_inclusive("://")
            .next()
            .filter(|scheme| scheme.ends_with("://"))
            .unwrap_or("…");
    }
    plain
}

fn with_port(host: &str) -> Result<String> {
    let bare = host.ends_with(']') || !host.contains(':');
    let address = if bare {
        format!("{host}:{PORT}")
    } else {
        host.to_owned()
    };
    match parse_address(&address)? {
        (_, 0) => Err(Error::invalid(format!(
            "address {address:?} has port 0, which cannot be reached"
        ))),
        _ => Ok(address),
    }
}

fn parse_flag(name: &str, text: &str) -> Result<bool> {
    match text {
        "1" | "true" | "yes" => Ok(true),
        "0" | "false" | "no" => Ok(false),
        _ => Err(Error::invalid(format!(
            "{name}={text:?} is not 0, 1, true or false"
        ))),
    }
}

/// Parses a duration such as `500ms`, `2s`, `1.5s`, `1m`, or a plain number of seconds.
fn parse_duration(text: &str) -> Result<Duration> {
    let fault = || {
        Error::invalid(format!(
            "timeout {text:?} is not a duration such as 500ms or 2s"
        ))
    };
    let (number, scale) = if let Some(number) = text.strip_suffix("ms") {
        (number, 0.001)
    } else if let Some(number) = text.strip_suffix('s') {
        (number, 1.0)
    } else if let Some(number) = text.strip_suffix('m') {
        (number, 60.0)
    } else {
        (text, 1.0)
    };
    let number: f64 = number.parse().map_err(|_| fault())?;
    let duration = Duration::try_from_secs_f64(number * scale).map_err(|_| fault())?;
    crate::check_timeout(duration)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_ring::Consistency;

    #[test]
    fn a_string_names_addresses_and_defaults() {
        let options = ConnectOptions::parse(
            "ringkeep://a:1,[::1],b/?consistency=local_quorum&sloppy=1&timeout=1.5s&location=x/y",
        )
        .unwrap();
        assert_eq!(options.addresses, ["a:1", "[::1]:7400", "b:7400"]);
        assert_eq!(options.defaults.consistency, Some(Consistency::LocalQuorum));
        assert_eq!(options.defaults.timeout, Some(Duration::from_millis(1_500)));
        assert_eq!(
            (options.defaults.sloppy, options.location.as_str()),
            (Some(true), "x/y")
        );
        let options = ConnectOptions::parse("ringkeep://a?tls.ca=%2Fx%2Fca.pem").unwrap();
        assert_eq!(
            options.tls.ca.as_deref(),
            Some(std::path::Path::new("/x/ca.pem"))
        );
    }

    #[test]
    fn variables_give_the_options_that_the_string_lacks() {
        let variables = Variables::new([
            ("RINGKEEP_SECRET", "s"),
            ("RINGKEEP_CLUSTER_NAME", "shop"),
            ("RINGKEEP_TIMEOUT_MS", "3000"),
            ("RINGKEEP_SEEDS", "a:1"),
            // A node would refuse these. A client ignores them.
            ("RINGKEEP_ARCHIVE", "s3://bucket/app"),
            ("RINGKEEP_ARCHIVE_SECRET", "a"),
            ("RINGKEEP_ARCHIVE_INTERVAL_MS", "60000"),
        ]);
        let options = |uri| {
            ConnectOptions::parse(uri)
                .unwrap()
                .with_variables(&variables)
                .unwrap()
        };
        let plain = options("ringkeep://a");
        assert_eq!(
            (plain.secret, plain.cluster_name.as_str()),
            (Some(Secret::new("s")), "shop")
        );
        assert_eq!(plain.defaults.timeout, Some(Duration::from_secs(3)));
        let own = options("ringkeep://a?tls.ca=ca.pem&cluster_name=own&timeout=1s");
        assert_eq!((own.secret, own.cluster_name.as_str()), (None, "own"));
        assert_eq!(own.defaults.timeout, Some(Duration::from_secs(1)));
    }

    #[test]
    fn errors_never_contain_a_secret_of_the_uri() {
        for bad in [
            "ringkeep://:SECRET@a:1",
            "redis://user:SECRET@a:1",
            "ringkeep://a:1&token=SECRET",
            "a:1?token=SECRET",
            "SECRET@a",
            "ringkeep://a:1/token=SECRET",
            "ringkeep://a:1,token=SECRET",
            "ringkeep://a:1;token=SECRET",
            "redis://user:SEC&SECRET@a:1",
            "ringkeep://user:SECRET?SECRET@a:1",
            "ringkeep://a?token=abc&SECRET=x",
            "ringkeep://a?secret=abc&SECRET=x",
        ] {
            let error = ConnectOptions::parse(bad).unwrap_err();
            assert!(!error.message().contains("SECRET"), "{error}");
        }
    }

    #[test]
    fn an_error_shows_the_invalid_part() {
        for (bad, part) in [
            ("", "ringkeep://"),
            ("redis://a:1", "ringkeep://"),
            ("ringkeep://", "empty address"),
            ("ringkeep://a:1,,b:1", "empty address"),
            ("ringkeep://a:99999", "port"),
            ("ringkeep://a:0", "port 0"),
            ("ringkeep://a:1/bucket", "path"),
            ("ringkeep://u:p@a:1", "credentials"),
            ("ringkeep://a:1?colour=red", "colour"),
            ("ringkeep://a:1?timeout=soon", "soon"),
            ("ringkeep://a:1?timeout=0", "above zero"),
            ("ringkeep://a:1?consistency=most", "most"),
            ("ringkeep://a:1?sloppy=maybe", "sloppy=\"maybe\""),
            ("ringkeep://a:1?token=", "a token has"),
        ] {
            let error = ConnectOptions::parse(bad).unwrap_err();
            assert!(error.message().contains(part), "{bad}: {error}");
        }
    }
}
