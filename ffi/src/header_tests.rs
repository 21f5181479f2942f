//! Checks that the committed header matches the sources. With RINGKEEP_WRITE_HEADERS set, writes the header
//! instead of comparing it.

use std::ffi::CStr;
use std::path::Path;

use ringkeep_surface::errors;

/// The source files in the order of the header.
const SOURCES: [&str; 21] = [
    "types",
    "status",
    "store",
    "bucket",
    "operations",
    "update",
    "transaction",
    "lock",
    "queue",
    "feed",
    "mirror",
    "many",
    "scan",
    "entry",
    "memory",
    "asynchronous",
    "admin",
    "task",
    "cluster",
    "log",
    "program",
];

fn generated() -> String {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let config = cbindgen::Config::from_file(here.join("cbindgen.toml")).unwrap();
    let sources = SOURCES.map(|name| here.join(format!("src/{name}.rs")));
    let builder = sources
        .into_iter()
        .fold(cbindgen::Builder::new(), |builder, source| {
            builder.with_src(source)
        });
    let mut text = Vec::new();
    builder
        .with_config(config)
        .generate()
        .unwrap()
        .write(&mut text);
    tidied(
        &String::from_utf8(text)
            .unwrap()
            .replace("@STATUSES@", &statuses()),
    )
}

/// The constants of `rk_status`, four on a line.
fn statuses() -> String {
    let mut statuses = errors::STATUSES.to_vec();
    statuses.sort_by_key(|(number, _)| (*number < 0, number.abs()));
    let constant =
        |(number, name): &(i32, &CStr)| format!("RK_{} = {number}", name.to_str().unwrap());
    let line = |four: &[_]| {
        format!(
            "  {}",
            four.iter().map(constant).collect::<Vec<_>>().join(", ")
        )
    };
    statuses.chunks(4).map(line).collect::<Vec<_>>().join(",\n")
}

/// Removes `struct` from type names and joins short comment lines.
fn tidied(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    let mut in_comment = false;
    for line in text.lines() {
        let opens = line.trim() == "/*";
        match (in_comment, line.trim()) {
            (false, "/*") => lines.push(line.to_owned()),
            (true, "*/") => lines.last_mut().unwrap().push_str(" */"),
            (true, words) if lines.last().unwrap().trim() == "/*" => {
                lines.last_mut().unwrap().push_str(&format!(" {words}"));
            }
            (true, words) => {
                let indent = line.len() - line.trim_start().len();
                lines.push(format!("{}{words}", " ".repeat(indent + 2)));
            }
            (false, _) if line.starts_with("typedef struct") => lines.push(line.to_owned()),
            (false, _) => lines.push(line.replace("struct rk_", "rk_")),
        }
        in_comment = opens || (in_comment && line.trim() != "*/");
    }
    lines.join("\n") + "\n"
}

#[test]
fn the_committed_header_is_what_the_sources_give() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../include/ringkeep.h");
    let generated = generated();
    if std::env::var_os("RINGKEEP_WRITE_HEADERS").is_some() {
        std::fs::write(&path, generated).unwrap();
        return;
    }
    let committed = std::fs::read_to_string(&path).unwrap();
    assert!(
        committed == generated,
        "include/ringkeep.h is outdated: run scripts/generate"
    );
}
