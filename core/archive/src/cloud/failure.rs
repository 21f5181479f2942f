//! Decides what a failed request means, and explains it in one line. It keeps only the code and the message of an
//! error, because the rest of a server's answer may repeat the credentials.

use std::error::Error as StdError;
use std::fmt;
use std::iter::successors;

use object_store::client::{HttpError, HttpErrorKind};

use super::service::Service;
use ringkeep_base::error::ErrorKind;

const TEXT_CHARS_MAX: usize = 200;

/// The servers that give credentials to the machines of a cloud. A client asks them if it has found no others.
const METADATA_SERVERS: [&str; 2] = ["169.254.169.254", "metadata.google.internal"];

/// The codes with which S3 and the servers of tokens refuse credentials under the status 400.
const CREDENTIAL_CODES: [&str; 5] = [
    "InvalidIdentityToken",
    "InvalidToken",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
];

/// A failed request, to the object storage or to a server of credentials.
#[derive(Debug)]
pub(super) struct Failure {
    /// The host and the port.
    pub(super) server: String,
    pub(super) cause: Cause,
}

#[derive(Debug)]
pub(super) enum Cause {
    Answer(Answer),
    Transport(HttpError),
    WrongLength,
}

/// An answer whose status is no success. Its texts are empty if the server gave none.
#[derive(Debug)]
pub(super) struct Answer {
    status: u16,
    code: String,
    message: String,
    /// The region of the bucket, in S3.
    region: String,
}

impl Answer {
    /// Reads the XML of an object storage, or the JSON of OAuth.
    pub(super) fn parse(status: u16, body: &[u8], region: Option<&str>) -> Self {
        let body = String::from_utf8_lossy(body);
        let json: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
        let oauth_code = json.get("error").and_then(serde_json::Value::as_str);
        Self {
            status,
            code: shorten(oauth_code.or(element(&body, "Code")).unwrap_or_default()),
            message: shorten(element(&body, "Message").unwrap_or_default()),
            region: shorten(region.unwrap_or_default()),
        }
    }

    /// A timeout, a rate limit, or any error of the server but 501 (not implemented).
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self.status, 408 | 429 | 500 | 502..=599)
    }
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (content, _) = rest.split_once('<')?;
    Some(content)
}

/// The start of the first line of a foreign text. It ends before any JSON, which may be a file with a key.
pub(super) fn shorten(text: &str) -> String {
    let line = text
        .trim()
        .chars()
        .take_while(|c| !c.is_control() && *c != '{');
    let start: String = line.take(TEXT_CHARS_MAX).collect();
    start.trim_end_matches(['.', ' ']).to_owned()
}

fn chain<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    successors(Some(error), |&error| error.source())
}

impl Failure {
    /// The request behind an error, if one has failed.
    pub(super) fn of(error: &object_store::Error) -> Option<&Self> {
        chain(error).find_map(|error| error.downcast_ref())
    }

    fn answer(&self) -> Option<&Answer> {
        match &self.cause {
            Cause::Answer(answer) => Some(answer),
            Cause::Transport(_) | Cause::WrongLength => None,
        }
    }

    /// The status alone is not enough: it may come from a proxy, or mean the bucket.
    pub(super) fn is_missing_key(&self) -> bool {
        self.answer().is_some_and(|answer| {
            answer.status == 404 && ["NoSuchKey", "BlobNotFound"].contains(&answer.code.as_str())
        })
    }

    pub(super) fn is_beyond_end(&self) -> bool {
        self.answer().is_some_and(|answer| answer.status == 416)
    }

    /// Whether a write was refused because of its condition, or of a concurrent write.
    pub(super) fn is_failed_condition(&self) -> bool {
        // Azure also has the status 409 for a container that is disabled or being deleted.
        let is_conflict = |answer: &Answer| {
            matches!(answer.status, 304 | 409 | 412) && !answer.code.starts_with("Container")
        };
        self.answer().is_some_and(is_conflict) || self.is_missing_key()
    }

    fn explain(&self, service: Service) -> Explanation {
        let advise = |kind, advice: &str| Explanation {
            kind,
            text: format!("{self}. {advice}"),
        };
        let credentials = service.credentials();
        // Such a server may also fail for a moment, so another attempt may succeed.
        if METADATA_SERVERS.contains(&self.server.as_str()) {
            let advice =
                format!("Found no credentials: set {credentials}, or give this machine a role");
            return advise(ErrorKind::Io, &advice);
        }
        let answer = match &self.cause {
            Cause::Answer(answer) => answer,
            Cause::Transport(error) if error.kind() == HttpErrorKind::Timeout => {
                return advise(ErrorKind::Timeout, "Check the endpoint and the network");
            }
            Cause::Transport(_) | Cause::WrongLength => {
                return advise(ErrorKind::Io, "Check the endpoint and the network");
            }
        };
        let code = answer.code.as_str();
        if matches!(answer.status, 401 | 403) || CREDENTIAL_CODES.contains(&code) {
            let advice = format!(
                "Check the credentials, such as {credentials}. They must allow to read, write, list and delete"
            );
            return advise(ErrorKind::Unauthorized, &advice);
        }
        match (answer.status, code) {
            // The platform may just be renewing it.
            (_, "ExpiredToken" | "ExpiredTokenException") => {
                advise(ErrorKind::Io, "If that lasts, renew the credentials")
            }
            (_, "NoSuchBucket" | "InvalidBucketName") => advise(
                ErrorKind::InvalidArgument,
                "Create the bucket, or correct the URL",
            ),
            (_, "ContainerNotFound") => advise(
                ErrorKind::InvalidArgument,
                "Create the container, or correct the URL",
            ),
            (301, _) | (_, "AuthorizationHeaderMalformed") if !answer.region.is_empty() => {
                let advice = format!(
                    "Add ?region={} to the URL, or set AWS_REGION",
                    answer.region
                );
                advise(ErrorKind::InvalidArgument, &advice)
            }
            (301, _) | (_, "AuthorizationHeaderMalformed") => advise(
                ErrorKind::InvalidArgument,
                "Check the region and the endpoint",
            ),
            (501, _) => advise(
                ErrorKind::InvalidArgument,
                "Use a server that supports conditional writes",
            ),
            (404, _) => advise(ErrorKind::Io, "Check the endpoint"),
            _ => Explanation {
                kind: ErrorKind::Io,
                text: self.to_string(),
            },
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = &self.server;
        match &self.cause {
            Cause::Answer(answer) => {
                write!(f, "{server} answered {}", answer.status)?;
                if !answer.code.is_empty() {
                    write!(f, " {}", answer.code)?;
                }
                if !answer.message.is_empty() {
                    write!(f, " ({})", answer.message)?;
                }
                Ok(())
            }
            Cause::Transport(error) => {
                // The outer errors only name the layers of the client.
                let root = chain(error)
                    .last()
                    .map(ToString::to_string)
                    .unwrap_or_default();
                write!(f, "no answer from {server} ({})", shorten(&root))
            }
            Cause::WrongLength => write!(f, "the answer of {server} is incomplete or too long"),
        }
    }
}

impl StdError for Failure {}

/// The kind of an error, and a text that says what happened and what to do.
pub(super) struct Explanation {
    pub(super) kind: ErrorKind,
    pub(super) text: String,
}

pub(super) fn explain(error: &object_store::Error, service: Service) -> Explanation {
    match Failure::of(error) {
        Some(failure) => failure.explain(service),
        None => Explanation {
            kind: ErrorKind::Io,
            text: shorten(&error.to_string()),
        },
    }
}
