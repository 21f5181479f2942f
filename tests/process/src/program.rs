//! The member programs, one per language. The C program is compiled here.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Failure;

/// A member program.
#[derive(Clone, Debug)]
pub struct Program {
    /// The language.
    pub language: &'static str,
    /// The command. Directory, address and seeds are appended as arguments.
    pub command: Vec<String>,
}

pub(crate) fn repository() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_owned()
}

pub(crate) fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Returns one program per language.
///
/// # Errors
/// A language has not been built, or the C program does not compile.
pub fn programs(rust: &str, folder: &Path) -> Result<Vec<Program>, Failure> {
    let members = repository().join("tests/process/members");
    let python = repository().join("build/.venv/bin/python");
    let prefix = repository().join("build/prefix");
    if !python.exists() || !prefix.exists() {
        return Err("the other languages are not built: run `make build` first".into());
    }
    let program = |language, command: &[String]| Program {
        language,
        command: command.to_vec(),
    };
    Ok(vec![
        program("Rust", &[rust.to_owned()]),
        program("Python", &[text(&python), text(&members.join("member.py"))]),
        program(
            "Node.js",
            &["node".to_owned(), text(&members.join("member.mjs"))],
        ),
        program(
            "C",
            &[text(&compile(&members.join("member.c"), &prefix, folder)?)],
        ),
    ])
}

fn compile(source: &Path, prefix: &Path, folder: &Path) -> Result<PathBuf, Failure> {
    let program = folder.join("member");
    let library = prefix.join("lib");
    let output = Command::new("cc")
        .args([
            "-std=c99",
            "-D_POSIX_C_SOURCE=200809L",
            "-O1",
            "-Wall",
            "-Wextra",
            "-Werror",
            "-o",
        ])
        .arg(&program)
        .arg(source)
        .arg(format!("-I{}", text(&prefix.join("include"))))
        .arg(format!("-L{}", text(&library)))
        .arg(format!("-Wl,-rpath,{}", text(&library.canonicalize()?)))
        .arg("-lringkeep")
        .output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
    }
    Ok(program)
}
