//! Archives in a real directory, and their URLs.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;

use super::{MEMORY_BYTES, beat, complete, drain, mark, put, shard};
use crate::directory::draft_name;
use crate::envelope::HEAD;
use crate::{Archive, Head, open_objects};
use ringkeep_base::{Env, ErrorKind};

fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

fn open(path: &Path) -> Arc<Archive> {
    let env = env();
    let objects = open_objects(&format!("file://{}", path.display()), &env).unwrap();
    Archive::new(env, objects, None, MEMORY_BYTES)
}

#[tokio::test]
async fn concurrent_writers_of_a_directory_lose_no_run() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("not/there");
    assert_eq!(open(&path).read_head().await.unwrap(), None);
    assert!(!path.exists());
    let write = async |number: u8| {
        let archive = open(&path);
        let head = archive.create(complete()).await.unwrap();
        let mut writer = archive.writer(&head);
        writer.begin_shard(shard(0), false);
        writer.add(&[number], put("1")).await.unwrap();
        let run = writer.finish().await.unwrap().unwrap();
        let append = |head: &mut Head| {
            head.append(&run);
            head.marks.insert(shard(0), mark());
            Ok(())
        };
        archive.change(&append).await.unwrap();
    };
    join_all((0..12).map(write)).await;
    let archive = open(&path);
    let head = archive.point(None).await.unwrap().head;
    let items = drain(archive.reader(&head, None, None)).await.unwrap();
    assert_eq!(items.len(), 12);
    assert_eq!(path.join("scratch").read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn a_paused_writer_neither_holds_up_the_next_nor_overwrites_it() {
    let directory = tempfile::tempdir().unwrap();
    let archive = open(directory.path());
    archive.create(complete()).await.unwrap();
    let draft = directory.path().join(draft_name(&env(), HEAD));
    std::fs::write(&draft, "late").unwrap();
    let lock = std::fs::File::open(directory.path().join("lock")).unwrap();
    lock.lock().unwrap();
    archive.change(&beat).await.unwrap();
    assert!(!draft.exists());
}

#[tokio::test]
async fn a_directory_that_has_disappeared_is_neither_absent_nor_created_again() {
    let directory = tempfile::tempdir().unwrap();
    let archive = open(directory.path());
    archive.create(complete()).await.unwrap();
    std::fs::remove_dir_all(directory.path()).unwrap();
    let (read, changed) = tokio::join!(archive.read_head(), archive.change(&beat));
    assert_eq!(read.unwrap_err().kind(), ErrorKind::Io);
    assert_eq!(changed.unwrap_err().kind(), ErrorKind::Io);
    assert!(!directory.path().exists());

    open(directory.path()).try_write().await.unwrap();
    assert_eq!(archive.read_head().await.unwrap_err().kind(), ErrorKind::Io);
}

#[tokio::test]
async fn a_file_is_no_empty_archive() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = open(file.path()).read_head().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
}

#[tokio::test]
async fn a_wrong_url_is_refused_without_being_shown() {
    for url in [
        "hunter2",
        "ftp://a:hunter2@b/c",
        "file://a:hunter2@b/c",
        "file:///a?hunter2",
    ] {
        let error = open_objects(url, &env()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        assert!(!error.message().contains("hunter2"), "{error}");
    }
}
