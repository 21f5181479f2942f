//! Checks that the picture in ARCHITECTURE.md shows the real dependencies of the shipped crates.

#![cfg(test)]

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use super::top;

/// The depth of each crate in the picture. The top row has 0, and each row and each arrow adds one.
fn depths() -> BTreeMap<String, usize> {
    let text = fs::read_to_string(top().join("ARCHITECTURE.md")).unwrap();
    let (_, section) = text.split_once("## Layers").unwrap();
    let picture = section.split("```").nth(1).unwrap();
    let rows = picture.lines().filter_map(|line| line.split('│').nth(1));
    let mut depths = BTreeMap::new();
    for (depth, layer) in rows.flat_map(|row| row.split('→')).enumerate() {
        for name in layer.split([' ', ',']).filter(|name| !name.is_empty()) {
            depths.insert(name.to_owned(), depth);
        }
    }
    depths
}

fn manifests() -> Vec<PathBuf> {
    let mut directories = vec![top().join("ffi"), top().join("server")];
    for parent in ["bindings", "core", "server"] {
        for entry in fs::read_dir(top().join(parent)).unwrap() {
            directories.push(entry.unwrap().path());
        }
    }
    let manifests = directories.iter().map(|path| path.join("Cargo.toml"));
    manifests.filter(|path| path.exists()).collect()
}

#[test]
fn each_crate_uses_only_those_below_it_in_the_picture() {
    let depths = depths();
    let depth_of = |package: &str| {
        let name = package.trim_start_matches("ringkeep-");
        let depth = depths.get(name);
        *depth.unwrap_or_else(|| panic!("the picture lacks {name}"))
    };
    for path in manifests() {
        let manifest = fs::read_to_string(path).unwrap();
        let package = manifest.split('"').nth(1).unwrap();
        let own_depth = depth_of(package);
        let (_, rest) = manifest.split_once("\n[dependencies]\n").unwrap();
        for line in rest.lines().take_while(|line| !line.starts_with('[')) {
            let dependency = line.split(['.', ' ']).next().unwrap();
            if dependency.starts_with("ringkeep") {
                let is_below = depth_of(dependency) > own_depth;
                assert!(is_below, "{package} uses {dependency}");
            }
        }
    }
}
