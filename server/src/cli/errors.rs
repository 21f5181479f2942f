//! `ringkeep tools error`: explains error codes from the documentation, which is built into the program.

use ringkeep::ErrorKind;
use serde_json::json;

use super::arguments::ErrorCode;
use super::outcome::{Failure, Outcome};
use super::output::Output;

const PAGES: &str = include_str!("../../../docs/ERRORS.md");
/// Prefixes of error codes in other languages.
const PREFIXES: [&str; 2] = ["RINGKEEP_", "RK_"];

/// Prints the documentation of an error code. Without a code, lists all of them.
pub(super) fn explain(asked: &ErrorCode) -> Outcome {
    let out = Output::new(asked.common.json);
    let codes = ErrorKind::ALL.map(ErrorKind::code);
    let Some(code) = &asked.code else {
        return if out.json {
            Ok(out.value(&codes)?)
        } else {
            Ok(out.line(codes.join("\n"))?)
        };
    };
    let name = code.to_ascii_uppercase();
    let name = PREFIXES
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix))
        .unwrap_or(&name);
    let Some(text) = page(name) else {
        return Err(Failure::Usage(vec![format!(
            "{code:?} is not an error code. The codes are: {}",
            codes.join(", ")
        )]));
    };
    if out.json {
        return Ok(out.value(&json!({ "error": name, "text": text }))?);
    }
    Ok(out.line(text)?)
}

/// Returns the documentation of an error code.
fn page(code: &str) -> Option<&'static str> {
    let mut pages = PAGES.split("\n## ").skip(1);
    pages
        .find_map(|page| page.strip_prefix(code)?.strip_prefix('\n'))
        .map(str::trim_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_its_page() {
        for kind in ErrorKind::ALL {
            assert!(
                page(kind.code()).is_some_and(|page| page.len() > 20 && !page.contains("##")),
                "{kind:?}"
            );
        }
        assert!(page("TIME").is_none() && page("").is_none());
    }
}
