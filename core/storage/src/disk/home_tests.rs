//! Tests with a data directory that is deleted, moved or replaced while its engine runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use super::tests::{key, open, put};
use crate::engine::Engine;
use ringkeep_base::error::ErrorKind;

#[test]
fn an_engine_whose_directory_is_deleted_refuses_writes() {
    let folder = TempDir::new().unwrap();
    let engine = open(folder.path()).unwrap();
    engine.shared.check_directory();
    put(&engine, 1).unwrap();
    fs::remove_dir_all(folder.path()).unwrap();
    engine.shared.check_directory();
    let error = put(&engine, 2).unwrap_err();
    assert!(error.message().contains("was deleted"), "{error}");
    assert!(engine.stats().is_failing);
}

/// The names and contents of all files below a directory.
fn contents(directory: &Path) -> io::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(contents(&path)?);
        } else {
            found.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(found)
}

#[test]
fn a_moved_engine_loses_no_write_and_leaves_the_store_in_its_place_alone() {
    let folder = TempDir::new().unwrap();
    let [path, moved, other] = ["data", "moved", "other"].map(|name| folder.path().join(name));
    let [engine, other_engine] = [&path, &other].map(|path| open(path).unwrap());
    for engine in [&engine, &other_engine] {
        put(engine, 1).unwrap();
        engine.shared.flush().unwrap();
        put(engine, 2).unwrap();
    }
    other_engine.close().unwrap();
    fs::rename(&path, &moved).unwrap();
    fs::rename(&other, &path).unwrap();
    let before = contents(&path).unwrap();

    assert!(engine.shared.flush().is_err());
    assert!(put(&engine, 3).is_err());
    assert!(engine.close().is_err());
    drop(engine);

    assert!(contents(&path).unwrap() == before);
    let engine = open(&moved).unwrap();
    for number in [1, 2] {
        assert!(engine.get(&key(number)).unwrap().is_some());
    }
}

#[test]
fn the_tables_of_a_directory_that_was_away_for_a_moment_do_not_count_as_lost() {
    let folder = TempDir::new().unwrap();
    let [path, moved, other] = ["data", "moved", "other"].map(|name| folder.path().join(name));
    open(&other).unwrap().close().unwrap();
    let engine = open(&path).unwrap();
    put(&engine, 1).unwrap();
    engine.shared.flush().unwrap();
    engine.shared.tables.release_files();
    let before = contents(&other).unwrap();

    fs::rename(&path, &moved).unwrap();
    fs::rename(&other, &path).unwrap();
    assert_eq!(engine.get(&key(1)).unwrap_err().kind(), ErrorKind::Io);
    engine.shared.suspect_damage();
    let _refused = engine.shared.salvage();
    fs::rename(&path, &other).unwrap();
    fs::rename(&moved, &path).unwrap();

    assert!(!engine.shared.damage.is_found());
    assert!(engine.close().is_err());
    drop(engine);
    assert!(contents(&other).unwrap() == before);
    assert!(open(&path).unwrap().get(&key(1)).unwrap().is_some());
}

#[test]
fn an_engine_whose_link_is_pointed_elsewhere_refuses_writes() {
    let folder = TempDir::new().unwrap();
    let link = folder.path().join("data");
    let point_to = |name: &str| {
        fs::create_dir(folder.path().join(name)).unwrap();
        std::os::unix::fs::symlink(name, &link).unwrap();
    };
    point_to("old");
    let engine = open(&link).unwrap();
    engine.shared.check_directory();
    put(&engine, 1).unwrap();
    fs::remove_file(&link).unwrap();
    engine.shared.check_directory();
    put(&engine, 1).unwrap();
    point_to("new");
    engine.shared.check_directory();
    assert!(put(&engine, 2).is_err());
}
