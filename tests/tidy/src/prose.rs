//! Rules about language: sentences and names start with a noun or a verb, and the prose of Markdown documents
//! fits into 100 columns.

use crate::source::{Finding, Source, line_at, words};

/// Maximum number of columns of prose in Markdown.
pub const COLUMNS_MAX: usize = 100;

/// Relative pronouns. A clause that starts with one has no noun as its subject.
const PRONOUNS: [&str; 7] = [
    "who",
    "whose",
    "whom",
    "what",
    "whoever",
    "whatever",
    "whichever",
];

/// Reports sentences that start with a relative clause. Questions are allowed.
#[must_use]
pub fn relative_sentence(source: &Source) -> Vec<Finding> {
    let text = &source.text;
    PRONOUNS
        .iter()
        .flat_map(|pronoun| words(text, &pronoun.replacen('w', "W", 1)))
        .filter(|at| !is_question(text.get(*at..).unwrap_or_default()))
        .map(|at| {
            source.finding(
                line_at(text, at),
                "a sentence starts with a relative clause; name the subject",
            )
        })
        .collect()
}

/// Whether the first sentence of a text ends with a question mark.
fn is_question(text: &str) -> bool {
    let paragraph = text.split("\n\n").next().unwrap_or_default();
    let end = paragraph
        .split_whitespace()
        .find(|word| word.ends_with(['.', '?']));
    end.is_some_and(|word| word.ends_with('?'))
}

/// Reports functions and tests whose names start with a relative clause.
#[must_use]
pub fn relative_name(source: &Source) -> Vec<Finding> {
    const STARTS: [&str; 5] = ["fn ", "def test_", "test('", "describe('", "{\"name\": \""];
    let text = &source.text;
    let is_clause = |name: &str| {
        PRONOUNS.iter().any(|word| {
            name.strip_prefix(*word)
                .is_some_and(|rest| rest.starts_with(['_', ' ']))
        })
    };
    STARTS
        .iter()
        .flat_map(|start| {
            text.match_indices(*start)
                .map(|(at, found)| at + found.len())
        })
        .filter(|at| is_clause(text.get(*at..).unwrap_or_default()))
        .map(|at| {
            source.finding(
                line_at(text, at),
                "a name starts with a relative clause; name the subject",
            )
        })
        .collect()
}

/// Reports texts in code, such as error messages, that start with a relative clause.
#[must_use]
pub fn relative_text(source: &Source) -> Vec<Finding> {
    if !source.is_code() {
        return Vec::new();
    }
    let text = &source.text;
    PRONOUNS
        .iter()
        .flat_map(|pronoun| ['"', '\'', '`'].map(|quote| format!("{quote}{pronoun} ")))
        .flat_map(|start| {
            text.match_indices(start.as_str())
                .map(|(at, _)| at)
                .collect::<Vec<_>>()
        })
        .map(|at| {
            source.finding(
                line_at(text, at),
                "a text starts with a relative clause; name the subject",
            )
        })
        .collect()
}

/// Reports lines of Markdown that are too long. Tables and code may be longer.
#[must_use]
pub fn markdown_width(source: &Source) -> Vec<Finding> {
    if !source.path.ends_with(".md") {
        return Vec::new();
    }
    let mut in_code = false;
    let mut findings = Vec::new();
    for (index, line) in source.text.lines().enumerate() {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        let is_prose = !in_code && !is_fence && !line.starts_with("    ") && !line.starts_with('|');
        let columns = line.chars().count();
        if is_prose && columns > COLUMNS_MAX {
            findings.push(source.finding(
                index + 1,
                format!("{columns} columns; {COLUMNS_MAX} is the most"),
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(rule: fn(&Source) -> Vec<Finding>, path: &str, text: &str) -> Vec<usize> {
        rule(&Source::new(path, text))
            .into_iter()
            .map(|finding| finding.line)
            .collect()
    }

    #[test]
    fn a_sentence_without_a_subject_is_caught() {
        let clause = concat!(
            "//! Sends hints.\n/// Wh",
            "at is owed is sent later.\nfn f() -> R {\n    g()?\n}"
        );
        assert_eq!(lines(relative_sentence, "a.rs", clause), [2]);
        assert_eq!(
            lines(
                relative_sentence,
                "a.md",
                concat!("## Wh", "o may join\n\nWhy? A node.")
            ),
            [1]
        );
        let question = concat!("Wh", "at happens if a node\nfails? Others take over.");
        assert!(lines(relative_sentence, "a.md", question).is_empty());
        assert!(lines(relative_sentence, "a.md", "A node sends what is owed.").is_empty());
    }

    #[test]
    fn a_name_without_a_subject_is_caught() {
        for (path, bad, good) in [
            (
                "a.rs",
                concat!("f", "n what_is_late_is_refused() {}"),
                "fn late_requests_are_refused() {}",
            ),
            (
                "a.py",
                concat!("def te", "st_who_asks():"),
                "def test_whole_numbers():",
            ),
            (
                "a.js",
                concat!("test('wh", "at is late', f)"),
                "test('late requests', f)",
            ),
            (
                "a.json",
                concat!("{\"name", "\": \"whoever_asks\"}"),
                "{\"name\": \"a_client_asks\"}",
            ),
        ] {
            assert_eq!(lines(relative_name, path, bad), [1], "{path}");
            assert!(lines(relative_name, path, good).is_empty(), "{path}");
        }
    }

    #[test]
    fn a_text_without_a_subject_is_caught() {
        let message = concat!("\nf(\"wh", "at is late is refused\")");
        assert_eq!(lines(relative_text, "a.rs", message), [2]);
        assert_eq!(
            lines(relative_text, "a.js", concat!("f('wh", "o asks')")),
            [1]
        );
        assert!(
            lines(
                relative_text,
                "a.rs",
                "f(\"late requests are refused\", \"whole\")"
            )
            .is_empty()
        );
        assert!(lines(relative_text, "a.md", message).is_empty());
    }

    #[test]
    fn a_long_line_of_markdown_is_caught() {
        let long = "word ".repeat(21);
        assert_eq!(
            lines(markdown_width, "a.md", &format!("short\n{long}")),
            [2]
        );
        let others = format!(
            "| {long} |\n\n    {long}\n\n```\n{long}\n```\n{}",
            "é".repeat(100)
        );
        assert!(lines(markdown_width, "a.md", &others).is_empty());
        assert!(lines(markdown_width, "a.txt", &long).is_empty());
    }
}
