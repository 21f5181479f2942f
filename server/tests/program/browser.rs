//! Tests the web dashboard in a real browser (`browser/page.test.js`), with a cluster of three processes. The
//! test kills one of them.

use std::path::Path;
use std::process::Command;

use crate::page::tokens::guarded;
use crate::serving::{PROGRAM, Serving};

/// Finds a browser: the one that `CHROMIUM` names, or the first on the path.
fn browser() -> Option<String> {
    let named = std::env::var("CHROMIUM").ok();
    let names =
        named
            .as_deref()
            .into_iter()
            .chain(["chromium", "chromium-browser", "google-chrome"]);
    let path = std::env::var("PATH").unwrap_or_default();
    let found = |name: &str| {
        path.split(':')
            .map(|folder| Path::new(folder).join(name))
            .find(|file| file.is_file())
    };
    names
        .filter_map(found)
        .map(|file| file.display().to_string())
        .next()
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_the_ring_live_and_a_killed_node_in_red() {
    let Some(browser) = browser() else {
        println!("SKIPPED: no chromium on this machine; on Debian: apt-get install chromium");
        return;
    };
    let first = Serving::start(&["--create"]);
    let _second = Serving::start(&["--seeds", &first.address]);
    let third = Serving::start(&["--seeds", &first.address]);
    first.until_healthy(3);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let env = ringkeep::Env::system(tokio::runtime::Handle::current()).unwrap();
        let client = ringkeep::Client::connect(&first.uri(), env).await.unwrap();
        crate::directory::add_dead_jobs(&client).await;
    });
    let folder = tempfile::tempdir().unwrap();
    let (guarded, eyes, _) = guarded(folder.path());
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut node = Command::new("node");
    node.args(["--test", "server/browser/page.test.js"])
        .current_dir(top)
        .env("CHROMIUM", browser);
    node.env("PAGE", format!("http://{}/", first.admin))
        .env("VICTIM", third.process().to_string());
    node.env("GUARDED", format!("http://{}/", guarded.admin))
        .env("TOKEN", eyes);
    node.env("PROGRAM", PROGRAM)
        .env("RINGKEEP_CONNECT", first.uri());
    assert!(node.status().unwrap().success());
}
