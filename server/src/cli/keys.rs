//! Commands for keys and values.

use std::error::Error as _;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use ringkeep::{
    Bucket, Change, Client, Condition, Context, Error, ReadOptions, Receipt, ScanOptions, Ttl,
    Version, WatchOptions, WriteOptions,
};
use ringkeep_base::hex;
use ringkeep_store::Value;
use serde_json::{Map, json};

use super::duration;
use super::options::{ClientOptions, path};
use super::outcome::{Failure, Outcome};
use super::output::{Output, Progress};
use ringkeep_store::Replacement;

/// Number of keys between two progress updates.
const STEP: u64 = 256;
/// Headings in `--help` for options that one kind of bucket refuses.
const STRONG: &str = "Only in strong buckets";
pub(super) const EVENTUAL: &str = "Only in eventual buckets";

/// Bucket and consistency level of a command.
#[derive(Args, Clone, Debug)]
pub(super) struct Level {
    /// Bucket name.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    /// Consistency level: one, quorum, all, local_one, local_quorum or each_quorum. Strong buckets accept
    /// only `get --consistency one`, which may print an old value.
    #[arg(long, value_name = "LEVEL")]
    pub(super) consistency: Option<String>,
}

/// The state that a key must have for a write.
#[derive(Args, Clone, Copy, Debug)]
#[group(multiple = false)]
pub(super) struct Conditions {
    /// Do it only if the key has no value.
    #[arg(long, help_heading = STRONG)]
    if_absent: bool,
    /// Do it only if the key has a value.
    #[arg(long, help_heading = STRONG)]
    if_present: bool,
    /// Do it only if the value still has this version, as shown by `get --json`.
    #[arg(long, value_name = "VERSION", help_heading = STRONG)]
    if_match: Option<u64>,
}

/// Repeats a command.
#[derive(Args, Debug)]
pub(super) struct Repeat {
    /// Repeat the command that failed with this request, without applying it twice. The other arguments must
    /// be the same, except --timeout.
    #[arg(long, value_name = "REQUEST", help_heading = STRONG)]
    pub(super) retry: Option<String>,
}

#[derive(Args, Debug)]
pub(super) struct Get {
    /// Key to read.
    pub(super) key: String,
    /// Print all concurrent values, and the context for `put --context`.
    #[arg(long, help_heading = EVENTUAL)]
    pub(super) siblings: bool,
    #[command(flatten)]
    pub(super) level: Level,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Put {
    /// Key to write.
    pub(super) key: String,
    /// Value to store. Without it, the value is read from standard input.
    pub(super) value: Option<String>,
    /// Time to live, such as 30s, 12h or 7d.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    pub(super) ttl: Option<Duration>,
    #[command(flatten)]
    pub(super) conditions: Conditions,
    #[command(flatten)]
    pub(super) repeat: Repeat,
    /// Context from `get --siblings`. The new value replaces the values that it covers.
    #[arg(long, value_name = "HEX", help_heading = EVENTUAL)]
    pub(super) context: Option<String>,
    #[command(flatten)]
    pub(super) level: Level,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Delete {
    /// Key to delete.
    pub(super) key: String,
    #[command(flatten)]
    pub(super) conditions: Conditions,
    #[command(flatten)]
    pub(super) repeat: Repeat,
    #[command(flatten)]
    pub(super) level: Level,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Incr {
    /// Key of the counter. An absent key counts as 0.
    pub(super) key: String,
    /// Number to add. It can be negative.
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    pub(super) by: i64,
    /// Time to live if this creates the counter, such as 30s, 12h or 7d.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    pub(super) ttl: Option<Duration>,
    #[command(flatten)]
    pub(super) repeat: Repeat,
    /// Name of a strong bucket.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Append {
    /// Key to change. An absent key counts as empty.
    pub(super) key: String,
    /// Text to append. Without it, standard input is appended.
    pub(super) value: Option<String>,
    /// Time to live if this creates the value, such as 30s, 12h or 7d.
    #[arg(long, value_parser = duration::parse, value_name = "TIME")]
    pub(super) ttl: Option<Duration>,
    #[command(flatten)]
    pub(super) repeat: Repeat,
    /// Name of a strong bucket.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Watch {
    /// Follow only keys with this prefix.
    #[arg(default_value = "")]
    prefix: String,
    /// Follow only this key.
    #[arg(long, conflicts_with = "prefix")]
    key: Option<String>,
    /// Exit after this number of lines.
    #[arg(long)]
    limit: Option<u64>,
    /// Bucket name.
    #[arg(short, long, default_value = "default")]
    bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Scan {
    /// Print only keys with this prefix.
    #[arg(default_value = "")]
    pub(super) prefix: String,
    /// Maximum number of keys.
    #[arg(long)]
    pub(super) limit: Option<u64>,
    /// Print only the keys.
    #[arg(long)]
    pub(super) keys: bool,
    #[command(flatten)]
    pub(super) level: Level,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

impl Conditions {
    fn chosen(self) -> Option<Condition> {
        if self.if_absent {
            Some(Condition::Absent)
        } else if self.if_present {
            Some(Condition::Present)
        } else {
            self.if_match
                .map(|version| Condition::Version(Version::from_number(version)))
        }
    }
}

pub(super) fn read_options(level: &Level) -> Result<ReadOptions, Error> {
    let consistency = level.consistency.as_deref().map(str::parse).transpose()?;
    Ok(ReadOptions {
        consistency,
        ..ReadOptions::default()
    })
}

pub(super) fn write_options(level: &Level) -> Result<WriteOptions, Error> {
    let consistency = level.consistency.as_deref().map(str::parse).transpose()?;
    Ok(WriteOptions {
        consistency,
        ..WriteOptions::default()
    })
}

/// Converts `--ttl`: 0 means that the value never expires.
fn expiry(ttl: Option<Duration>) -> Option<Ttl> {
    ttl.map(|ttl| {
        if ttl.is_zero() {
            Ttl::Never
        } else {
            Ttl::After(ttl)
        }
    })
}

/// Returns the value from the command line, or reads it from standard input.
fn input(value: Option<String>) -> io::Result<Vec<u8>> {
    if let Some(value) = value {
        return Ok(value.into_bytes());
    }
    let mut value = Vec::new();
    io::stdin().lock().read_to_end(&mut value)?;
    Ok(value)
}

/// Returns a JSON field with these bytes: as text if they are UTF-8, otherwise in hexadecimal as `NAME_hex`.
fn named(name: &str, bytes: &[u8]) -> (String, serde_json::Value) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_hex"), hex::encode(bytes).into()),
    }
}

fn bytes_of(digits: &str) -> Result<Bytes, Error> {
    let fault = || {
        Error::invalid(
            "the context is not an even number of hexadecimal digits: copy it from the output of `ringkeep get`",
        )
    };
    hex::decode(digits).map(Bytes::from).ok_or_else(fault)
}

fn value_json(value: &Value) -> serde_json::Value {
    serde_json::Value::Object(
        [
            named("value", &value.bytes),
            ("expires".to_owned(), json!(value.expires)),
        ]
        .into_iter()
        .collect(),
    )
}

/// Converts a version to text, because many JSON tools round such large numbers.
fn version_json(version: Option<Version>) -> serde_json::Value {
    json!(version.map(|version| version.to_string()))
}

fn entry_json(
    key: &[u8],
    values: &[Value],
    version: Option<Version>,
) -> Map<String, serde_json::Value> {
    let values: Vec<_> = values.iter().map(value_json).collect();
    let version = ("version".to_owned(), version_json(version));
    [
        named("key", key),
        ("values".to_owned(), json!(values)),
        version,
    ]
    .into_iter()
    .collect()
}

pub(super) async fn get(client: Client, out: Output, get: Get) -> Outcome {
    let key = get.key.as_bytes();
    let read = client
        .bucket(&get.level.bucket)
        .read(get.key.clone())
        .options(read_options(&get.level)?);
    let entry = read.await?;
    if get.siblings {
        let context = hex::encode(&entry.context().to_bytes());
        if out.json {
            let mut shown = entry_json(key, entry.siblings(), entry.version());
            shown.insert("context".to_owned(), json!(context));
            out.value(&shown)?;
        } else {
            out.line(format!("context {context}"))?;
            for value in entry.siblings() {
                out.stored(&String::from_utf8_lossy(&value.bytes))?;
            }
        }
        return if entry.siblings().is_empty() {
            Err(Failure::Absent)
        } else {
            Ok(())
        };
    }
    let value = entry.value()?;
    if out.json {
        out.value(&entry_json(
            key,
            value.map(std::slice::from_ref).unwrap_or_default(),
            entry.version(),
        ))?;
    } else if let Some(value) = value {
        out.bytes(&value.bytes)?;
    }
    if value.is_some() {
        Ok(())
    } else {
        Err(Failure::Absent)
    }
}

pub(super) async fn put(client: Client, out: Output, put: Put) -> Outcome {
    let context = put
        .context
        .as_deref()
        .map(bytes_of)
        .transpose()?
        .map(Context::from_bytes);
    let condition = put.conditions.chosen();
    let ttl = expiry(put.ttl);
    let retry = put.repeat.retry;
    let options = WriteOptions {
        ttl,
        condition,
        context,
        retry,
        ..write_options(&put.level)?
    };
    let value = input(put.value)?;
    let receipt = client
        .bucket(&put.level.bucket)
        .put(put.key, value)
        .options(options)
        .await?;
    receipt_shown(out, &receipt)
}

fn receipt_shown(out: Output, receipt: &Receipt) -> Outcome {
    if out.json {
        out.value(&json!({
            "owners": receipt.owners(),
            "fallbacks": receipt.fallbacks(),
            "context": hex::encode(&receipt.context().to_bytes()),
            "version": version_json(receipt.version()),
        }))?;
    }
    Ok(())
}

pub(super) async fn delete(client: Client, out: Output, delete: Delete) -> Outcome {
    let condition = delete.conditions.chosen();
    let retry = delete.repeat.retry;
    let options = WriteOptions {
        condition,
        retry,
        ..write_options(&delete.level)?
    };
    let receipt = client
        .bucket(&delete.level.bucket)
        .delete(delete.key)
        .options(options)
        .await?;
    receipt_shown(out, &receipt)
}

pub(super) async fn incr(client: Client, out: Output, incr: Incr) -> Outcome {
    let options = WriteOptions {
        ttl: expiry(incr.ttl),
        retry: incr.repeat.retry,
        ..WriteOptions::default()
    };
    let sum = client
        .bucket(&incr.bucket)
        .strong()
        .incr(incr.key, incr.by)
        .options(options)
        .await?;
    if out.json {
        out.value(&json!({ "value": sum }))?;
    } else {
        out.line(sum.to_string())?;
    }
    Ok(())
}

pub(super) async fn append(client: Client, out: Output, append: Append) -> Outcome {
    let options = WriteOptions {
        ttl: expiry(append.ttl),
        retry: append.repeat.retry,
        ..WriteOptions::default()
    };
    let value = input(append.value)?;
    let length = client
        .bucket(&append.bucket)
        .strong()
        .append(append.key, value)
        .options(options)
        .await?;
    if out.json {
        out.value(&json!({ "length": length }))?;
    }
    Ok(())
}

pub(super) async fn scan(client: Client, out: Output, wanted: Scan) -> Outcome {
    let options = ScanOptions {
        prefix: wanted.prefix.into_bytes().into(),
        limit: wanted.limit,
        read: read_options(&wanted.level)?,
        ..ScanOptions::default()
    };
    let mut scan = client.bucket(&wanted.level.bucket).scan(options);
    while let Some(item) = scan.next().await? {
        let key = String::from_utf8_lossy(&item.key);
        if out.json {
            let values = if wanted.keys {
                &[]
            } else {
                item.entry.siblings()
            };
            out.value(&entry_json(&item.key, values, item.entry.version()))?;
        } else if wanted.keys {
            out.stored(&key)?;
        } else {
            let values: Vec<_> = item
                .entry
                .siblings()
                .iter()
                .map(|value| String::from_utf8_lossy(&value.bytes))
                .collect();
            out.stored(&format!("{key}\t{}", values.join("\t")))?;
        }
    }
    Ok(())
}

/// Prints a line for each change. That of a deleted key has no tab. An outage is reported, and does not end the watch.
pub(super) async fn watch(client: Client, out: Output, wanted: Watch) -> Outcome {
    let options = WatchOptions {
        key: wanted.key.map(Bytes::from),
        prefix: wanted.prefix.into(),
        timeout: wanted.client.timeout,
    };
    let watch = client.bucket(&wanted.bucket).watch(options).await?;
    for _ in 0..wanted.limit.unwrap_or(u64::MAX) {
        let Change {
            key,
            value,
            version,
        } = loop {
            match watch.next(None).await {
                Ok(Some(change)) => break change,
                Ok(None) => {}
                Err(error) if error.retryable() => Failure::Store(error).tell(out.json),
                Err(error) => return Err(error.into()),
            }
        };
        if out.json {
            let value = value.map_or_else(
                || ("value".to_owned(), json!(null)),
                |value| named("value", &value),
            );
            let version = ("version".to_owned(), version_json(version));
            out.value(&Map::from_iter([named("key", &key), value, version]))?;
        } else {
            let key = String::from_utf8_lossy(&key);
            match value {
                Some(value) => {
                    out.stored(&format!("{key}\t{}", String::from_utf8_lossy(&value)))?;
                }
                None => out.stored(&key)?,
            }
        }
    }
    Ok(())
}

/// The total number of keys in a bucket; 0 until they have been counted.
#[derive(Default)]
pub(super) struct Whole(AtomicU64);

impl Whole {
    /// Counts the keys if progress is visible, then waits forever. Meant to run beside the actual operation.
    pub(super) async fn count(&self, bucket: &Bucket, seen: bool) {
        if seen && let Ok(keys) = bucket.count(ScanOptions::default()).await {
            self.0.store(keys, Ordering::Relaxed);
        }
        std::future::pending::<()>().await;
    }

    /// Returns the progress after `keys` keys; `None` while the total is unknown.
    pub(super) fn share(&self, keys: u64) -> Option<f64> {
        let whole = self.0.load(Ordering::Relaxed);
        (whole > 0).then(|| (keys as f64 / whole as f64).min(1.0))
    }
}

/// Returns a callback that shows the number of processed keys, and the progress if it is known.
pub(super) fn keys_so_far(
    progress: Progress,
    share: impl Fn(u64) -> Option<f64> + Send + Sync,
) -> impl Fn(u64) + Send + Sync {
    let progress = ringkeep_base::sync::Mutex::new(progress);
    move |keys| {
        if keys.is_multiple_of(STEP) {
            progress.lock().show(share(keys), &format!("{keys} keys"));
        }
    }
}

/// A file that counts the bytes read from it.
struct Reading {
    file: File,
    read: Arc<AtomicU64>,
}

impl Read for Reading {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(into)?;
        self.read.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

fn file_fault(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::io(path.display(), error)
}

/// Converts the error of an export. A closed pipe is not a failure.
fn export_fault(error: Error) -> Failure {
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<io::Error>());
    let unread = cause.is_some_and(|cause| cause.kind() == io::ErrorKind::BrokenPipe);
    if unread {
        Failure::Unread
    } else {
        Failure::Store(error)
    }
}

/// The path of a file, or `None` for standard input or output.
pub(super) fn named_file(argument: &Path) -> Option<&Path> {
    (argument.as_os_str() != "-").then_some(argument)
}

pub(super) async fn export(client: Client, out: Output, export: &Export) -> Outcome {
    let mut replacement = None;
    let mut target: Box<dyn Write + Send> = match named_file(&export.file) {
        Some(path) => {
            let file = if Replacement::suits(path) {
                let begun =
                    Replacement::begin(path, client.env().random()).map_err(file_fault(path))?;
                replacement.insert(begun).file()
            } else {
                File::create(path)
            };
            Box::new(BufWriter::new(file.map_err(file_fault(path))?))
        }
        None => Box::new(BufWriter::new(io::stdout())),
    };
    let bucket = client.bucket(&export.bucket);
    let progress = Progress::new(out);
    let whole = Whole::default();
    let count = whole.count(&bucket, progress.is_seen());
    let written = keys_so_far(progress, |keys| whole.share(keys));
    let keys = tokio::select! {
        biased;
        keys = bucket.export(&mut *target, &written) => keys.map_err(export_fault)?,
        () = count => 0,
    };
    drop(written);
    // A stream may be standard output, so it gets no summary.
    let Some(replacement) = replacement else {
        return Ok(());
    };
    replacement.finish().map_err(file_fault(&export.file))?;
    if out.json {
        out.value(&json!({ "keys": keys }))?;
    } else {
        out.line(format!("{keys} keys written to {}", export.file.display()))?;
    }
    Ok(())
}

pub(super) async fn import(client: Client, out: Output, import: &Import) -> Outcome {
    let read = Arc::<AtomicU64>::default();
    let mut whole = 0;
    let mut source: Box<dyn BufRead + Send> = match named_file(&import.file) {
        Some(path) => {
            let file = File::open(path).map_err(file_fault(path))?;
            whole = file.metadata()?.len();
            Box::new(BufReader::new(Reading {
                file,
                read: Arc::clone(&read),
            }))
        }
        None => Box::new(BufReader::new(io::stdin())),
    };
    // The length of a pipe is unknown.
    let share = |_| (whole > 0).then(|| read.load(Ordering::Relaxed) as f64 / whole as f64);
    let done = client
        .bucket(&import.bucket)
        .import(&mut *source, &keys_so_far(Progress::new(out), share))
        .await?;
    if out.json {
        out.value(&json!({ "keys": done.keys, "values": done.values, "expired": done.expired }))?;
    } else {
        out.line(format!(
            "{} keys with {} values; {} had expired",
            done.keys, done.values, done.expired
        ))?;
    }
    Ok(())
}

#[derive(Args, Debug)]
pub(super) struct Export {
    /// Output file, or - for standard output.
    #[arg(default_value = "-", value_parser = path())]
    pub(super) file: PathBuf,
    /// Bucket name.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Args, Debug)]
pub(super) struct Import {
    /// Input file, or - for standard input.
    #[arg(default_value = "-", value_parser = path())]
    pub(super) file: PathBuf,
    /// Bucket name.
    #[arg(short, long, default_value = "default")]
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}
