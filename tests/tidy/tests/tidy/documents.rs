//! Checks documents: relative links lead to files, every promise names an existing test, ARCHITECTURE.md names
//! existing modules, the packages list every kind of event, and versions are current.

use std::path::PathBuf;

use crate::top;

fn documents() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for directory in [
        "",
        "docs",
        "docs/decisions",
        "docs/guides",
        "docs/internals",
        "tests/behaviour",
    ] {
        let listed = std::fs::read_dir(top().join(directory)).expect("the directories exist");
        let paths = listed.map(|entry| entry.expect("a directory can be read").path());
        found.extend(paths.filter(|path| path.extension().is_some_and(|ending| ending == "md")));
    }
    found
}

/// Targets of `[text](target)`, without URLs and anchors in the same document.
fn links(text: &str) -> Vec<&str> {
    text.split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter(|target| !target.contains("://") && !target.starts_with('#'))
        .collect()
}

/// The `path: name` pairs in backquotes: a file and a test in it.
fn tests_named(text: &str) -> Vec<(&str, &str)> {
    text.split('`')
        .skip(1)
        .step_by(2)
        .filter_map(|code| code.split_once(": "))
        .collect()
}

fn missing_tests(text: &str, read: impl Fn(&str) -> Option<String>) -> Vec<String> {
    tests_named(text)
        .into_iter()
        .filter(|(path, name)| {
            // Rust, Python and C tests are functions; behaviour cases and JavaScript tests are quoted names.
            let forms = [
                format!("fn {name}("),
                format!("def {name}("),
                format!("\"{name}\""),
                format!("'{name}'"),
            ];
            !read(path).is_some_and(|text| forms.iter().any(|form| text.contains(form)))
        })
        .map(|(path, name)| format!("{path}: {name}"))
        .collect()
}

/// Names such as `repair::handoff` whose module does not exist. Types at the end of a name are not checked.
fn missing_modules(text: &str, exists: impl Fn(&str) -> bool) -> Vec<&str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        .filter(|name| name.contains("::") && name.starts_with(char::is_lowercase))
        .filter(|name| {
            let mut parts = name
                .split("::")
                .take_while(|part| part.starts_with(char::is_lowercase));
            let source = format!("core/{}/src", parts.next().unwrap_or_default());
            let module = parts.fold(source, |path, part| format!("{path}/{part}"));
            !exists(&module) && !exists(&format!("{module}.rs"))
        })
        .collect()
}

#[test]
fn relative_links_lead_somewhere() {
    assert_eq!(links("[a](b.md) and [c](https://d) and [e](#f)"), ["b.md"]);
    for document in documents() {
        let text = std::fs::read_to_string(&document).expect("a document can be read");
        let directory = document.parent().expect("a document has a directory");
        for link in links(&text) {
            let target = directory.join(link.split('#').next().unwrap_or(link));
            assert!(
                target.exists(),
                "{}: {link} does not exist",
                document.display()
            );
        }
    }
}

#[test]
fn every_promise_names_a_test_that_exists() {
    let bad = "| a promise | `core/src/a.rs: it_holds` |";
    assert_eq!(
        missing_tests(bad, |_| Some("fn another() {}".into())),
        ["core/src/a.rs: it_holds"]
    );
    assert_eq!(missing_tests(bad, |_| None).len(), 1);
    assert!(missing_tests(bad, |_| Some("fn it_holds() {}".into())).is_empty());

    let text = std::fs::read_to_string(top().join("docs/internals/PROMISES.md"))
        .expect("docs/internals/PROMISES.md exists");
    assert!(
        tests_named(&text).len() > 5,
        "the promises name tests as `path: name`"
    );
    let missing = missing_tests(&text, |path| std::fs::read_to_string(top().join(path)).ok());
    assert!(
        missing.is_empty(),
        "promises without a test:\n{}",
        missing.join("\n")
    );
}

#[test]
fn the_architecture_names_modules_that_exist() {
    let exists = |path: &str| ["core/a/src", "core/a/src/b.rs", "core/a/src/c"].contains(&path);
    assert!(missing_modules("`a::b` and `a::c`, `a::Type`, `Type::f`", exists).is_empty());
    assert_eq!(
        missing_modules("`a::d` and a::c::d", exists),
        ["a::d", "a::c::d"]
    );

    let text =
        std::fs::read_to_string(top().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md exists");
    assert!(
        text.contains("repair::handoff"),
        "the document names modules as `crate::module`"
    );
    let missing = missing_modules(&text, |path| top().join(path).exists());
    assert!(
        missing.is_empty(),
        "ARCHITECTURE.md names modules that do not exist: {missing:?}"
    );
}

#[test]
fn the_changelog_and_the_manifests_have_the_current_version() {
    // Everything else reads the version from Cargo.toml.
    let version = env!("CARGO_PKG_VERSION");
    for (path, line) in [
        ("CHANGELOG.md", format!("\n## {version}\n")),
        (
            "packaging/kubernetes.yaml",
            format!(" image: ringkeep:{version}\n"),
        ),
    ] {
        let text = std::fs::read_to_string(top().join(path)).expect("the file exists");
        assert!(
            text.contains(&line),
            "{path} lacks the line {:?}",
            line.trim()
        );
    }
}

#[test]
fn python_and_node_list_every_kind_of_event() {
    let read =
        |path: &str| std::fs::read_to_string(top().join(path)).expect("a source can be read");
    let source = read("core/base/src/events.rs");
    let kinds: Vec<&str> = source
        .split("=> \"")
        .skip(1)
        .filter_map(|rest| rest.split('"').next())
        .collect();
    assert!(kinds.contains(&"member_joined"), "{kinds:?}");
    for path in ["python/ringkeep/_events.py", "node/lib/admin.d.ts"] {
        let listed = read(path);
        let missing: Vec<_> = kinds
            .iter()
            .filter(|kind| !listed.contains(**kind))
            .collect();
        assert!(missing.is_empty(), "{path} does not list {missing:?}");
    }
}

/// Benchmarks and known issues are records, which nobody has to read to the end.
#[test]
fn the_pages_for_users_have_at_most_30_000_words() {
    let others = [
        "ARCHITECTURE.md",
        "BENCHMARKS.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "KNOWN_ISSUES.md",
        "behaviour",
        "decisions",
        "internals",
    ];
    let mut pages = documents();
    pages.retain(|page| {
        !page
            .iter()
            .rev()
            .take(2)
            .any(|name| others.iter().any(|other| name == *other))
    });
    let folders = ["python", "node", "examples/chat"];
    pages.extend(folders.map(|folder| top().join(folder).join("README.md")));
    let mut words = 0;
    for page in pages {
        let text = std::fs::read_to_string(page).expect("a document can be read");
        words += text
            .split_whitespace()
            .filter(|word| word.contains(char::is_alphanumeric))
            .count();
    }
    assert!(words <= 30_000, "{words} words");
}
