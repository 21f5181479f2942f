//! Runs every rule on every tracked or new file and reports all findings at once.

use std::process::Command;

use ringkeep_tidy::{RULES, Source};

use crate::top;

/// Tracked and new text files. Ignored files are skipped.
fn sources() -> Vec<Source> {
    let listed = Command::new("git")
        .args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ])
        .current_dir(top())
        .output()
        .expect("git lists the files of the repository");
    assert!(
        listed.status.success(),
        "git: {}",
        String::from_utf8_lossy(&listed.stderr)
    );
    String::from_utf8(listed.stdout)
        .expect("paths are UTF-8")
        .split('\0')
        .filter(|path| !path.is_empty())
        // Skips deleted files, which git still lists until the next commit, and binary files.
        .filter_map(|path| {
            std::fs::read_to_string(top().join(path))
                .ok()
                .map(|text| Source::new(path, &text))
        })
        .collect()
}

#[test]
fn every_file_keeps_every_rule() {
    let sources = sources();
    assert!(
        sources.len() > 10,
        "git listed only {} files",
        sources.len()
    );
    let findings: Vec<String> = sources
        .iter()
        .flat_map(|source| RULES.iter().flat_map(|rule| rule(source)))
        .map(|finding| finding.to_string())
        .collect();
    assert!(
        findings.is_empty(),
        "{} breaches:\n{}",
        findings.len(),
        findings.join("\n")
    );
}
