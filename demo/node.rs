//! Runs a cluster member, which the variables `RINGKEEP_*` configure: `node DIRECTORY`. Prints one line when it is
//! ready, and hands over its data when its standard input ends.

use std::io::Read;
use std::path::PathBuf;

use ringkeep::Env;

#[expect(clippy::print_stdout, reason = "a program")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: node DIRECTORY")?);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let db = runtime.block_on(ringkeep::from_env(
        Some(&path),
        Env::system(runtime.handle().clone())?,
    ))?;
    println!("ready");
    // The parent process keeps the input open as long as this node should run.
    let _end = std::io::stdin().read_to_end(&mut Vec::new());
    Ok(runtime.block_on(db.close(None))?)
}
