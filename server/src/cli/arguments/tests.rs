//! Compares the documents with the commands, options and settings that the program accepts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, CommandFactory, Parser};
use ringkeep::Settings;

use super::Arguments;

const DOCUMENT: &str = include_str!("../../../../docs/CLI.md");

/// All documents, with their paths.
fn documents() -> Vec<(PathBuf, String)> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folders = [
        "",
        "docs",
        "docs/guides",
        "docs/internals",
        "docs/decisions",
        "python",
        "node",
    ];
    let files = folders
        .iter()
        .flat_map(|folder| std::fs::read_dir(top.join(folder)).unwrap());
    let paths = files.map(|file| file.unwrap().path());
    let documents = paths.filter(|path| path.extension().is_some_and(|ending| ending == "md"));
    documents
        .map(|path| (path.clone(), std::fs::read_to_string(path).unwrap()))
        .collect()
}

/// Returns a command and all its subcommands.
fn all(command: &Command) -> Vec<&Command> {
    std::iter::once(command)
        .chain(command.get_subcommands().flat_map(all))
        .collect()
}

#[test]
fn the_document_has_every_command_and_no_unknown_option() {
    let mut grammar = Arguments::command();
    grammar.build();
    assert!(grammar.get_subcommands().count() <= 16);
    for command in grammar.get_subcommands().map(Command::get_name) {
        assert!(
            DOCUMENT.contains(&format!("`{command}`")),
            "{command} is missing"
        );
    }
    let known: BTreeSet<_> = all(&grammar)
        .into_iter()
        .flat_map(Command::get_arguments)
        .filter_map(Arg::get_long)
        .collect();
    let words = DOCUMENT.split(|letter: char| !letter.is_ascii_lowercase() && letter != '-');
    let options = words.filter_map(|word| word.strip_prefix("--"));
    for option in options.filter(|option| option.starts_with(|letter: char| letter != '-')) {
        assert!(known.contains(option), "--{option} does not exist");
    }
}

#[test]
fn the_documents_contain_only_valid_commands() {
    let mut parsed = 0;
    for (path, text) in documents() {
        let code = text.lines().filter_map(|line| line.strip_prefix("    "));
        let lines = code
            .map(|line| line.trim_start_matches("$ "))
            .flat_map(|line| line.split(" | "));
        for line in lines.filter(|line| line.starts_with("ringkeep ")) {
            // The placeholder of a number.
            let words = shlex::split(&line.replace("VERSION", "1")).unwrap();
            let command = Arguments::try_parse_from(words);
            assert!(command.is_ok(), "{}: {line}: {command:?}", path.display());
            parsed += 1;
        }
    }
    assert!(parsed > 10, "only {parsed} commands were found");
}

#[test]
fn the_documents_contain_only_valid_settings() {
    let mut loaded = 0;
    for (path, text) in documents() {
        for block in text.split("```toml\n").skip(1) {
            let file = block.split("```").next().unwrap_or_default();
            let checked = Settings::from_toml(file).and_then(|settings| settings.validate());
            assert!(checked.is_ok(), "{}: {checked:?}", path.display());
            loaded += 1;
        }
    }
    assert!(loaded > 0, "no settings were found");
}
