//! Checks that Unix and Windows keep the same promises. `scripts/windows` runs these tests under Wine.

#![cfg(test)]

use std::fs::{self, File};
use std::io::{ErrorKind, Write};

use ringkeep_platform::lock::Lock;
use ringkeep_platform::signal::SignalFd;
use ringkeep_platform::{LockError, files, local, machine, net};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[test]
fn one_of_many_threads_gets_the_lock() {
    for _ in 0..100 {
        let directory = tempfile::tempdir().unwrap();
        let taken: Vec<_> = std::thread::scope(|threads| {
            let take = || Lock::take(directory.path());
            let threads: Vec<_> = (0..8).map(|_| threads.spawn(take)).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .collect()
        });
        assert_eq!(taken.iter().filter(|taken| taken.is_ok()).count(), 1);
    }
}

#[test]
fn a_lock_names_its_holder_until_it_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let lock = Lock::take(directory.path()).unwrap();
    let refused = Lock::take(directory.path()).unwrap_err();
    assert!(matches!(refused, LockError::Held { pid } if pid == std::process::id()));
    drop(lock);
    Lock::take(directory.path()).unwrap();
}

#[cfg(unix)]
#[test]
fn a_lock_outlasts_the_deletion_of_its_files() {
    let directory = tempfile::tempdir().unwrap();
    let _lock = Lock::take(directory.path()).unwrap();
    for name in ["OWNER", "LOCK"] {
        fs::remove_file(directory.path().join(name)).unwrap();
    }
    let refused = Lock::take(directory.path()).unwrap_err();
    assert!(matches!(refused, LockError::Held { pid: 0 }));
}

#[test]
fn a_private_file_is_written_at_offsets_and_replaces_another() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path().join("a").join("b");
    files::create_private_directory(&directory).unwrap();
    let draft = directory.join("draft");
    let place = directory.join("place");
    fs::write(&place, "old").unwrap();

    let file = files::create_private(&draft).unwrap();
    files::write_all_at(&file, b"world", 6).unwrap();
    files::write_all_at(&file, b"hello ", 0).unwrap();
    let mut word = [0; 5];
    files::read_exact_at(&file, &mut word, 6).unwrap();
    assert_eq!(&word, b"world");
    let beyond = files::read_exact_at(&file, &mut word, 7).unwrap_err();
    assert_eq!(beyond.kind(), ErrorKind::UnexpectedEof);
    assert_eq!(files::regular_length(&file).unwrap(), Some(11));

    files::rename(&draft, &place).unwrap();
    let opened = files::open_directory(&directory).unwrap();
    opened.sync_all().unwrap();
    drop(file);
    assert_eq!(fs::read_to_string(&place).unwrap(), "hello world");
    let space = files::disk_space(&directory).unwrap();
    assert!(space.free <= space.total);
}

#[cfg(windows)]
#[test]
fn windows_knows_its_paths_in_urls_and_its_devices() {
    use std::path::Path;
    for location in ["/C:/data", "C:/data", r"C:\data"] {
        assert_eq!(files::path_of_url(location), Some(Path::new(r"C:\data")));
    }
    assert!(files::path_of_url("//host/share/data").is_some());
    assert_eq!(files::path_of_url("/data"), None);
    assert!(files::names_stream(Path::new("NUL")));
    assert!(!files::names_stream(Path::new("backup")));
}

#[test]
fn an_unlocked_file_can_be_locked_by_another_handle() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"content").unwrap();
    let other = File::open(file.path()).unwrap();
    file.as_file().try_lock_shared().unwrap();
    assert!(other.try_lock().is_err());
    files::unlock(file.as_file()).unwrap();
    files::unlock(file.as_file()).unwrap();
    other.try_lock().unwrap();
}

#[test]
fn the_machine_has_an_uptime_and_one_boot_id() {
    assert!(machine::uptime().unwrap() <= machine::uptime().unwrap());
    assert!(!machine::boot_id().unwrap().is_empty());
    assert_eq!(machine::boot_id().unwrap(), machine::boot_id().unwrap());
}

#[test]
fn one_clear_undoes_every_raise() {
    let signal = SignalFd::new().unwrap();
    signal.clear();
    signal.raise();
    signal.raise();
    assert!(signal.is_raised());
    signal.clear();
    assert!(!signal.is_raised());
}

#[tokio::test]
async fn a_closed_port_refuses() {
    // Without `listen`, so that no other test gets the port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    // macOS drops the attempts on a bound port.
    if cfg!(target_os = "macos") {
        drop(socket);
    }
    let refused = net::connect("127.0.0.1", port).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_local_listener_replaces_an_earlier_one() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    drop(local::Listener::bind(&path).unwrap());
    let listener = local::Listener::bind(&path).unwrap();
    let accept = async { listener.accept().await?.admit().await };
    let (client, server) = tokio::join!(local::connect(&path), accept);
    client.unwrap().write_u8(7).await.unwrap();
    assert_eq!(server.unwrap().read_u8().await.unwrap(), 7);
}

#[cfg(windows)]
#[tokio::test]
async fn both_ends_of_a_local_connection_must_know_their_secret() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = local::Listener::bind(&path).unwrap();
    let contact = fs::read_to_string(&path).unwrap();
    let words: Vec<_> = contact.split_whitespace().collect();
    let accept = || async { listener.accept().await?.admit().await };

    fs::write(&path, format!("{} 1 {}", words[0], words[2])).unwrap();
    let (stranger, server) = tokio::join!(local::connect(&path), accept());
    assert!(stranger.is_err());
    assert_eq!(server.unwrap_err().kind(), ErrorKind::PermissionDenied);

    fs::write(&path, format!("{} {} 1", words[0], words[1])).unwrap();
    let (client, _impostor) = tokio::join!(local::connect(&path), accept());
    assert_eq!(client.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[cfg(unix)]
#[test]
fn a_lock_notices_that_its_directory_was_moved_or_replaced() {
    use ringkeep_platform::lock::Lock;
    let top = tempfile::tempdir().unwrap();
    let data = top.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let lock = Lock::take(&data).unwrap();
    assert!(!lock.is_deleted());
    std::fs::rename(&data, top.path().join("moved")).unwrap();
    assert!(lock.is_deleted());
    std::fs::create_dir(&data).unwrap();
    let _other = Lock::take(&data).unwrap();
    assert!(lock.is_deleted());
}
