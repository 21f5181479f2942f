//! Backup and restore of single nodes. Only the node can do them, because their paths refer to its machine. They are
//! requested through a Unix socket in the data directory, which only its owner can open. The request is one
//! line of JSON. The answer is JSON lines with the progress and finally the result.

use std::fs::Permissions;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

use ringkeep::{Error, ErrorKind, Node};
use ringkeep_base::sync::Mutex;
use ringkeep_wire::SocketPath;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

use super::arguments::ClientOptions;
use super::outcome::{Failure, Outcome};
use super::output::{Output, Progress};

/// File name of the socket in the data directory.
const SOCKET: &str = "ringkeep.sock";
/// Interval between progress reports. Also the pause after a connection could not be accepted.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit for receiving the request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long the node may be silent, unless `--timeout` is given.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Maximum length of the request.
const LINE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LocalRequest {
    Backup(PathBuf),
    Restore(Vec<PathBuf>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LocalReply {
    /// Completed and total amount; the total is 0 if it is unknown.
    Progress(u64, u64),
    Done(String),
    Failed {
        code: String,
        message: String,
    },
}

/// Listens in the data directory of a node until the node closes.
pub(super) fn listen(node: &Node, path: &Path) -> io::Result<()> {
    let socket = path.join(SOCKET);
    // The node has locked the directory, so an existing socket is left over from an earlier run.
    if let Err(error) = std::fs::remove_file(&socket)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    let listener = UnixListener::bind(&*SocketPath::new(&socket)?)?;
    std::fs::set_permissions(&socket, Permissions::from_mode(0o600))?;
    node.env().spawn(accept(node.clone(), listener));
    Ok(())
}

async fn accept(node: Node, listener: UnixListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // For example, the process is out of file descriptors for a moment.
            node.env().sleep(POLL_INTERVAL).await;
            continue;
        };
        let node = node.clone();
        node.env().clone().spawn(async move {
            // If the client disconnects, the write fails and its operation is canceled.
            let _told = answer(&node, stream).await;
        });
    }
}

async fn answer(node: &Node, stream: tokio::net::UnixStream) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    let mut read = tokio::io::BufReader::new(read.take(LINE_BYTES_MAX));
    let come = node
        .env()
        .deadline(TIMEOUT)
        .limit(read.read_line(&mut line))
        .await;
    come.map_err(|_| io::ErrorKind::TimedOut)??;
    let so_far = Mutex::new((0, 0));
    let advance = |done: u64, total: u64| *so_far.lock() = (done, total);
    let mut work = std::pin::pin!(carry_out(node, &line, &advance));
    loop {
        let reply = tokio::select! {
            biased;
            ended = &mut work => match ended {
                Ok(done) => Some(LocalReply::Done(done)),
                Err(error) => Some(LocalReply::Failed { code: error.kind().code().to_owned(), message: error.to_string() }),
            },
            () = node.env().sleep(POLL_INTERVAL) => None,
        };
        // Report the final progress too.
        let (done, total) = *so_far.lock();
        let mut lines = serde_json::to_vec(&LocalReply::Progress(done, total))?;
        lines.push(b'\n');
        if let Some(ended) = &reply {
            serde_json::to_writer(&mut lines, ended)?;
            lines.push(b'\n');
        }
        write.write_all(&lines).await?;
        if reply.is_some() {
            return write.shutdown().await;
        }
    }
}

async fn carry_out(
    node: &Node,
    line: &str,
    advance: &(dyn Fn(u64, u64) + Send + Sync),
) -> Result<String, Error> {
    match serde_json::from_str(line).map_err(|error| Error::invalid(error.to_string()))? {
        LocalRequest::Backup(directory) => {
            let done = node.backup(&directory, advance).await?;
            Ok(format!(
                "{} files with {} bytes in {}",
                done.files,
                done.bytes,
                directory.display()
            ))
        }
        LocalRequest::Restore(directories) => {
            let done = node.restore(&directories, advance).await?;
            let notes = done
                .notes
                .iter()
                .map(|note| format!("; {note}"))
                .collect::<String>();
            Ok(format!(
                "{} records and {} buckets{notes}",
                done.records, done.buckets
            ))
        }
    }
}

pub(super) fn backup(path: &Path, options: &ClientOptions, directory: &Path) -> Outcome {
    if directory == Path::new("-") {
        return Err(Error::invalid(
            "the backup of a node is a directory: leave out --path for a stream",
        )
        .into());
    }
    ask(path, options, &LocalRequest::Backup(absolute(directory)?))
}

pub(super) fn restore(path: &Path, options: &ClientOptions, directories: &[PathBuf]) -> Outcome {
    if directories
        .iter()
        .any(|directory| directory.is_file() || directory == Path::new("-"))
    {
        return Err(Error::invalid(
            "the backup of a node is a directory: leave out --path for a file",
        )
        .into());
    }
    let directories = directories
        .iter()
        .map(absolute)
        .collect::<io::Result<_>>()?;
    ask(path, options, &LocalRequest::Restore(directories))
}

fn ask(path: &Path, options: &ClientOptions, request: &LocalRequest) -> Outcome {
    let out = Output::new(options.json);
    let timeout = options.timeout.unwrap_or(SILENCE_MAX);
    let socket = path.join(SOCKET);
    let reached = SocketPath::new(&socket).and_then(|socket| UnixStream::connect(&*socket));
    let mut stream = reached.map_err(|error| {
        Error::io(
            format_args!("no node on this machine uses {}", path.display()),
            error,
        )
    })?;
    let mut line =
        serde_json::to_vec(request).map_err(|error| Error::invalid(error.to_string()))?;
    line.push(b'\n');
    stream.write_all(&line)?;
    // The node reports progress regularly, so silence means a problem.
    stream.set_read_timeout(Some(timeout))?;
    let mut progress = Progress::new(out);
    for line in BufReader::new(stream).lines() {
        let line = line.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Error::new(
                ErrorKind::Timeout,
                format!("the node has not answered for {timeout:?}: check its log"),
            ),
            _ => Error::io(SOCKET, error),
        })?;
        match serde_json::from_str(&line).map_err(io::Error::from)? {
            LocalReply::Progress(0, 0) => {}
            // The total is unknown.
            LocalReply::Progress(done, 0) => progress.show(None, &format!("{done} so far")),
            LocalReply::Progress(done, total) => {
                progress.show(
                    Some(done as f64 / total as f64),
                    &format!("{done} of {total}"),
                );
            }
            LocalReply::Done(what) => {
                progress.end();
                if out.json {
                    out.value(&serde_json::json!({ "done": what }))?;
                } else {
                    out.line(what)?;
                }
                return Ok(());
            }
            LocalReply::Failed { code, message } => {
                let kind = ErrorKind::from_code(&code).unwrap_or(ErrorKind::Internal);
                return Err(Error::new(kind, message).into());
            }
        }
    }
    Err(Failure::Store(Error::new(
        ErrorKind::Closed,
        "the node stopped before it was done: start it, and repeat the command",
    )))
}
