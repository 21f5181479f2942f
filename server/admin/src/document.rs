//! Builds the dashboard: one HTML document with inline style and script, loaded by a single request. The
//! content security policy lists the hashes of both, so the browser runs no other code.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue};
use ring::digest::{SHA256, digest};

use super::answer::{self, Answer};

const PAGE: &str = include_str!("page/index.html");
const STYLE: &str = include_str!("page/style.css");
/// The script files. They are concatenated and share one scope.
const SCRIPT: &str = concat!(
    include_str!("page/elements.js"),
    include_str!("page/ring.js"),
    include_str!("page/plots.js"),
    include_str!("page/keys.js"),
    include_str!("page/changes.js"),
    include_str!("page/data.js"),
    include_str!("page/page.js"),
);

/// The HTML document and its content security policy.
#[derive(Debug)]
pub(super) struct Document {
    text: Bytes,
    policy: HeaderValue,
}

impl Document {
    pub(super) fn new() -> Self {
        let text = PAGE
            .replace(
                r#"<link rel="stylesheet" href="style.css">"#,
                &format!("<style>{STYLE}</style>"),
            )
            .replace(
                r#"<script type="module" src="page.js"></script>"#,
                &format!(r#"<script type="module">{SCRIPT}</script>"#),
            );
        let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
        let own = format!(
            "; style-src 'sha256-{}'; script-src 'sha256-{}'",
            hash(STYLE),
            hash(SCRIPT)
        );
        let policy = HeaderValue::from_str(&(answer::POLICY.to_owned() + &own));
        Self {
            text: text.into(),
            policy: policy.expect("hashes are letters and digits"),
        }
    }

    pub(super) fn answer(&self) -> Answer {
        let mut answer = answer::of(
            StatusCode::OK,
            "text/html; charset=utf-8",
            self.text.clone(),
        );
        answer
            .headers_mut()
            .insert(CONTENT_SECURITY_POLICY, self.policy.clone());
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_but_its_icon_is_asked_for_after_it() {
        let page = Document::new();
        let text = std::str::from_utf8(&page.text).unwrap();
        assert!(text.contains(STYLE) && text.contains(SCRIPT));
        assert_eq!(text.matches("<link").count(), 1);
        assert_eq!(text.matches(" src=").count(), 0);
        // An end tag inside the style or script would end the element early.
        assert_eq!(
            (
                text.matches("</style").count(),
                text.matches("</script").count()
            ),
            (1, 1)
        );
    }
}
