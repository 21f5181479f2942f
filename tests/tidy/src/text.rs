//! Rules about text: no missing file header, unfinished work, meaningless names, paths of one machine, or
//! `select!` in random order.

use crate::source::{Finding, Language, Source, line_at, words};

/// Reports code without a header comment.
#[must_use]
pub fn header(source: &Source) -> Vec<Finding> {
    let mut lines = source.text.lines().filter(|line| !line.starts_with("#!"));
    let first = lines.next().unwrap_or_default();
    let opens = match source.language {
        Language::Rust => first.starts_with("//!"),
        Language::Python => ["\"\"\"", "r\"\"\"", "#"]
            .iter()
            .any(|start| first.starts_with(start)),
        Language::JavaScript | Language::C => {
            first.starts_with("//") || first.starts_with("/*") || first.starts_with("'use strict'")
        }
        Language::Shell => first.starts_with('#'),
        Language::Other => true,
    };
    // `.ci/run` comes from outside the project. Empty files (`__init__.py`) need no header.
    if opens || source.text.trim().is_empty() || source.path == ".ci/run" {
        return Vec::new();
    }
    vec![source.finding(
        1,
        "opens without a header; 2 to 6 lines: what it owns, what it promises",
    )]
}

/// Reports marks of unfinished work.
#[must_use]
pub fn unfinished(source: &Source) -> Vec<Finding> {
    const MARKS: [&str; 3] = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("X", "XX"),
    ];
    MARKS
        .iter()
        .flat_map(|mark| {
            words(&source.text, mark)
                .into_iter()
                .map(move |at| (mark, at))
        })
        .map(|(mark, at)| {
            source.finding(
                line_at(&source.text, at),
                format!("{mark}: do it, or file it"),
            )
        })
        .collect()
}

/// Reports files and directories with meaningless names.
#[must_use]
pub fn module_name(source: &Source) -> Vec<Finding> {
    const EMPTY: [&str; 9] = [
        "util", "utils", "helper", "helpers", "common", "manager", "managers", "misc", "stuff",
    ];
    let says_nothing = |name: &str| EMPTY.contains(&name.to_lowercase().as_str());
    let names = source
        .path
        .split('/')
        .map(|part| part.split('.').next().unwrap_or(part));
    names
        .filter(|name| source.is_code() && says_nothing(name))
        .map(|name| source.finding(1, format!("{name} names nothing")))
        .collect()
}

/// Reports absolute paths of one machine and hosts of package registries.
#[must_use]
pub fn machine(source: &Source) -> Vec<Finding> {
    const PATHS: [&str; 4] = [
        concat!("/wo", "rk/"),
        concat!("/ro", "ot/"),
        concat!("/ho", "me/"),
        concat!("/Us", "ers/"),
    ];
    const HOSTS: [&str; 7] = [
        concat!("registry.", "npmjs"),
        concat!("registry.", "yarnpkg"),
        concat!("files.", "pythonhosted"),
        concat!("pypi.", "org/"),
        concat!("static.", "crates.io"),
        concat!("index.", "crates.io"),
        concat!("deb.", "debian.org"),
    ];
    let mut findings = Vec::new();
    for path in PATHS {
        for (at, _) in source.text.match_indices(path) {
            let before = source
                .text
                .get(..at)
                .and_then(|text| text.chars().next_back());
            // A match inside a longer relative path is fine.
            if before.is_none_or(|c| !c.is_alphanumeric() && !"._-}/*".contains(c)) {
                findings.push(source.finding(
                    line_at(&source.text, at),
                    format!("{path} is a path of one machine"),
                ));
            }
        }
    }
    for host in HOSTS {
        for (at, _) in source.text.match_indices(host) {
            findings.push(source.finding(
                line_at(&source.text, at),
                format!("names the registry host {host}"),
            ));
        }
    }
    findings
}

/// Reports `select!` without `biased`: it polls its branches in random order, which no seed can reproduce.
#[must_use]
pub fn unbiased_select(source: &Source) -> Vec<Finding> {
    if source.language != Language::Rust {
        return Vec::new();
    }
    words(&source.masked, "select")
        .into_iter()
        .filter(|at| {
            let rest = source.masked.get(at + "select".len()..).unwrap_or_default();
            rest.strip_prefix('!').is_some_and(|body| {
                let body = body
                    .trim_start()
                    .trim_start_matches(['{', '(', '['])
                    .trim_start();
                !body.starts_with("biased;")
            })
        })
        .map(|at| {
            source.finding(
                line_at(&source.masked, at),
                "select! without biased; is not repeatable",
            )
        })
        .collect()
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
    fn a_file_without_a_header_is_caught() {
        for (path, bad, good) in [
            ("a.rs", "use std::fmt;", "//! Owns a."),
            ("a.py", "import os", "\"\"\"Owns a.\"\"\""),
            ("a.js", "const a = 1", "// Owns a."),
            ("a.c", "#include <stdio.h>", "/* Owns a. */"),
            ("run.sh", "#!/bin/sh\nset -u", "#!/bin/sh\n# Owns a."),
        ] {
            assert_eq!(lines(header, path, bad), [1], "{path}");
            assert!(lines(header, path, good).is_empty(), "{path}");
        }
        assert!(lines(header, "python/ringkeep/__init__.py", "").is_empty());
    }

    #[test]
    fn unfinished_work_is_caught() {
        let text = concat!("a\n// TO", "DO later\n# FIX", "ME\n");
        assert_eq!(lines(unfinished, "a.md", text), [2, 3]);
        assert!(lines(unfinished, "a.rs", concat!("let TO", "DOS = 1;")).is_empty());
    }

    #[test]
    fn a_name_that_says_nothing_is_caught() {
        assert_eq!(lines(module_name, "core/src/utils/hash.rs", "//! x"), [1]);
        assert_eq!(lines(module_name, "node/Helpers.js", ""), [1]);
        assert!(lines(module_name, "core/src/clock.rs", "//! x").is_empty());
    }

    #[test]
    fn traces_of_a_machine_are_caught() {
        assert_eq!(
            lines(machine, "a.md", concat!("x\nsee /wo", "rk/data")),
            [2]
        );
        assert_eq!(lines(machine, "a.sh", concat!("cd \"/ho", "me/ada\"")), [1]);
        assert_eq!(
            lines(
                machine,
                "package-lock.json",
                concat!("https://registry.", "npmjs.org/x")
            ),
            [1]
        );
        assert!(
            lines(
                machine,
                "a.md",
                concat!("frame/wo", "rk/a, the crate on crates.io")
            )
            .is_empty()
        );
    }

    #[test]
    fn a_select_in_random_order_is_caught() {
        assert_eq!(
            lines(
                unbiased_select,
                "a.rs",
                "x\ntokio::select! {\n  a = b => c,\n}"
            ),
            [2]
        );
        assert!(
            lines(
                unbiased_select,
                "a.rs",
                "tokio::select! {\n  biased;\n  a = b => c,\n}"
            )
            .is_empty()
        );
        assert!(
            lines(
                unbiased_select,
                "a.rs",
                "// select! { a }\nlet s = \"select! {}\";"
            )
            .is_empty()
        );
    }
}
