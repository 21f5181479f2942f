//! Authorizes the requests of the web server. Browsers send requests on behalf of any web page that they
//! display. So a request is accepted only if no other web page can have made it: this prevents DNS rebinding
//! and cross-site request forgery.

use std::net::IpAddr;

use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, ORIGIN};
use hyper::{StatusCode, Version};
use ringkeep_base::AccessLevel;
use ringkeep_wire::{Grant, Token, Tokens};

use super::answer::Refused;

/// Permission levels. Each includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Right {
    /// Check whether the node is alive. Anyone who can connect may do that.
    Probe,
    /// Read the cluster's state and metrics.
    Watch,
    /// Read keys, values and jobs.
    Read,
    /// Requeue and discard jobs.
    Write,
    /// Change members or start long operations.
    Administer,
}

impl Right {
    fn role(self) -> AccessLevel {
        match self {
            Self::Probe | Self::Watch | Self::Read => AccessLevel::Reader,
            Self::Write => AccessLevel::Writer,
            Self::Administer => AccessLevel::Admin,
        }
    }
}

/// The access rules of one web server.
#[derive(Debug)]
pub(super) struct Access {
    /// Accepted hostnames, besides `localhost` and all IP addresses.
    names: Vec<String>,
    /// The valid tokens. `None`: no token is needed to watch, and `guarded` decides about other requests.
    tokens: Option<Tokens>,
    /// Why requests for data and changes are denied if no tokens are configured. `None`: they are allowed.
    guarded: Option<&'static str>,
}

impl Access {
    pub(super) fn new(
        names: impl IntoIterator<Item = String>,
        tokens: Option<Tokens>,
        guarded: Option<&'static str>,
    ) -> Self {
        Self {
            names: names
                .into_iter()
                .map(|name| name.to_ascii_lowercase())
                .collect(),
            tokens,
            guarded,
        }
    }

    /// Authorizes a request. Returns the rights of its token, if tokens are configured.
    ///
    /// # Errors
    /// The response that says what is missing.
    pub(super) fn check(
        &self,
        right: Right,
        version: Version,
        headers: &HeaderMap,
    ) -> Result<Option<Grant>, Refused> {
        if right == Right::Probe {
            return Ok(None);
        }
        let host = text(headers, &HOST);
        // An unknown hostname that resolves to this node is a sign of DNS rebinding.
        // Only HTTP/1.0 may leave the host out, and browsers always send it.
        let unnamed = host.is_empty() && version < Version::HTTP_11;
        if !unnamed && !self.knows(host) {
            let text = format!(
                "unknown host name {host:?}: use the address of this port, or set advertise to this name"
            );
            return Err(Refused::new(StatusCode::MISDIRECTED_REQUEST, text));
        }
        if right >= Right::Write {
            check_own_page(host, headers)?;
        }
        if let (Some(reason), None) = (self.guarded, &self.tokens)
            && right >= Right::Read
        {
            let aim = if right == Right::Read {
                "see data"
            } else {
                "make changes"
            };
            let text = format!(
                "{reason}: to {aim}, set tls.tokens and use a token with the role {}",
                right.role()
            );
            return Err(Refused::new(StatusCode::FORBIDDEN, text));
        }
        self.tokens
            .as_ref()
            .map_or(Ok(None), |tokens| check_token(tokens, right, headers))
    }

    fn knows(&self, host: &str) -> bool {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
            _ => host,
        };
        let name = name
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_ascii_lowercase();
        name == "localhost" || name.parse::<IpAddr>().is_ok() || self.names.contains(&name)
    }
}

/// Denies requests without a token of sufficient role. A token that is limited to some buckets cannot access
/// the cluster.
fn check_token(
    tokens: &Tokens,
    right: Right,
    headers: &HeaderMap,
) -> Result<Option<Grant>, Refused> {
    let needed = right.role();
    let shown = text(headers, &AUTHORIZATION)
        .strip_prefix("Bearer ")
        .unwrap_or_default();
    let grant = Token::new(shown).and_then(|token| tokens.grant(&token));
    let grant = grant.map_err(|_| {
        Refused::new(
            StatusCode::UNAUTHORIZED,
            "this node requires a valid token: send one in the header Authorization",
        )
    })?;
    if grant.level < needed || grant.buckets.is_some() {
        let name = grant.token.unwrap_or_default();
        let text = format!(
            "token {name:?} does not allow this: it needs the role {needed} for all buckets"
        );
        return Err(Refused::insufficient(name, text));
    }
    Ok(Some(grant))
}

/// Denies requests that other web pages can send. Such requests have a foreign `Origin`, or a form content
/// type: JSON needs a CORS preflight, which this server never approves.
fn check_own_page(host: &str, headers: &HeaderMap) -> Result<(), Refused> {
    let origin = text(headers, &ORIGIN);
    let own = origin
        .split_once("://")
        .is_some_and(|(_, from)| from.eq_ignore_ascii_case(host));
    if !origin.is_empty() && !own {
        let text = format!("{origin:?} may not make changes here: only this node's own page may");
        return Err(Refused::new(StatusCode::FORBIDDEN, text));
    }
    let content = text(headers, &CONTENT_TYPE);
    if content.split(';').next().map(str::trim) != Some("application/json") {
        let text = format!(
            "the content type is {content:?}, not application/json: set the header Content-Type"
        );
        return Err(Refused::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    Ok(())
}

/// Returns a header as text; empty if it is missing or not text.
fn text<'a>(headers: &'a HeaderMap, name: &hyper::header::HeaderName) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(
        tokens: Option<Tokens>,
        right: Right,
        headers: &[(&'static str, &str)],
    ) -> Result<(), StatusCode> {
        let headers = headers.iter().map(|(name, value)| {
            (
                hyper::header::HeaderName::from_static(name),
                value.parse().expect("a header"),
            )
        });
        let access = Access::new(["db1.internal".to_owned()], tokens, None);
        let checked = access.check(right, Version::HTTP_11, &headers.collect());
        checked.map(drop).map_err(|refused| refused.status)
    }

    #[test]
    fn a_foreign_name_that_leads_here_is_refused() {
        for own in [
            "127.0.0.1:7480",
            "[::1]:7480",
            "localhost",
            "localhost:1",
            "10.0.0.5",
            "DB1.internal:80",
        ] {
            assert_eq!(asked(None, Right::Watch, &[("host", own)]), Ok(()), "{own}");
        }
        for foreign in [
            "evil.example",
            "evil.example:7480",
            "",
            "localhost.evil.example",
            "127.0.0.1.evil",
        ] {
            let refused = asked(None, Right::Watch, &[("host", foreign)]);
            assert_eq!(refused, Err(StatusCode::MISDIRECTED_REQUEST));
        }
        assert_eq!(
            asked(None, Right::Probe, &[("host", "evil.example")]),
            Ok(())
        );
    }

    #[test]
    fn each_token_allows_the_requests_of_its_role() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let entry = |role: &str, more: &str| {
            let hash = ringkeep_wire::hash(&Token::new(format!("{role}{more}")).unwrap());
            let buckets = if more.is_empty() {
                ""
            } else {
                "buckets = [\"a\"]\n"
            };
            format!("[{role}{more}]\nsha256 = \"{hash}\"\nrole = \"{role}\"\n{buckets}")
        };
        let entries = [entry("reader", ""), entry("admin", ""), entry("admin", "1")];
        std::fs::write(file.path(), entries.concat()).unwrap();
        let ask = |right, token: &str| {
            let json = ("content-type", "application/json");
            let headers = [("host", "localhost"), json, ("authorization", token)];
            asked(Some(Tokens::open(file.path()).unwrap()), right, &headers)
        };
        let unknown = Err(StatusCode::UNAUTHORIZED);
        let forbidden = Err(StatusCode::FORBIDDEN);
        for (token, watches, administers) in [
            ("", unknown, unknown),
            ("Bearer nobody", unknown, unknown),
            ("Bearer reader", Ok(()), forbidden),
            ("Bearer admin", Ok(()), Ok(())),
            ("Bearer admin1", forbidden, forbidden),
        ] {
            assert_eq!(ask(Right::Watch, token), watches, "{token}");
            assert_eq!(ask(Right::Administer, token), administers, "{token}");
            assert_eq!(ask(Right::Probe, token), Ok(()));
        }
    }
}
