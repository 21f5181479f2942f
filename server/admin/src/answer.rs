//! HTTP responses: text, JSON, and errors in one common format.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};
use ringkeep::{Error, ErrorKind};
use serde::Serialize;
use serde_json::json;

pub(super) type Answer = Response<Full<Bytes>>;

/// Content security policy: loads nothing from other hosts, and cannot be embedded in other pages.
pub(super) const POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// Security headers of all responses. Other pages cannot embed or read them.
const ALWAYS: [(HeaderName, &str); 5] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    (CACHE_CONTROL, "no-cache"),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
];

/// Creates a response with a content type and a body.
pub(super) fn of(status: StatusCode, content: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content));
    for (name, value) in ALWAYS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    answer
}

/// Creates a plain-text response of one line.
pub(super) fn line(status: StatusCode, text: &str) -> Answer {
    of(status, "text/plain; charset=utf-8", format!("{text}\n"))
}

pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Answer {
    match serde_json::to_vec(value) {
        Ok(body) => of(status, "application/json", body),
        Err(error) => line(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

/// An error response.
#[derive(Debug)]
pub(super) struct Refused {
    pub(super) status: StatusCode,
    code: &'static str,
    pub(super) message: String,
    /// The name of the request's token if the token is valid but lacks permission.
    pub(super) token: Option<Arc<str>>,
}

impl Refused {
    /// Creates an error response with an HTTP status.
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let unauthorized = [
            StatusCode::UNAUTHORIZED,
            StatusCode::FORBIDDEN,
            StatusCode::MISDIRECTED_REQUEST,
        ]
        .contains(&status);
        let kind = if unauthorized {
            ErrorKind::Unauthorized
        } else {
            ErrorKind::InvalidArgument
        };
        Self {
            status,
            code: kind.code(),
            message: message.into(),
            token: None,
        }
    }

    /// Creates the response for a valid token that lacks permission.
    pub(super) fn insufficient(token: Arc<str>, message: impl Into<String>) -> Self {
        Self {
            token: Some(token),
            ..Self::new(StatusCode::FORBIDDEN, message)
        }
    }
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::InvalidArgument => StatusCode::BAD_REQUEST,
            ErrorKind::NoSuchBucket => StatusCode::NOT_FOUND,
            ErrorKind::Unauthorized => StatusCode::FORBIDDEN,
            ErrorKind::Closed => StatusCode::SERVICE_UNAVAILABLE,
            kind if kind.retryable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self {
            status,
            code: error.kind().code(),
            message: error.to_string(),
            token: None,
        }
    }
}

impl From<Refused> for Answer {
    fn from(refused: Refused) -> Self {
        let mut answer = json(
            refused.status,
            &json!({ "error": refused.code, "message": refused.message }),
        );
        // The dashboard uses this header to decide whether to ask for a token (RFC 6750).
        let challenge = match refused.token {
            Some(_) => Some("Bearer error=\"insufficient_scope\""),
            None => (refused.status == StatusCode::UNAUTHORIZED).then_some("Bearer"),
        };
        if let Some(challenge) = challenge {
            answer
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
        answer
    }
}
