//! `ringkeep buckets`: manages buckets and their settings.

use std::sync::atomic::{AtomicU64, Ordering};

use clap::{Args, Subcommand};
use ringkeep::{BucketSettings, Client, Error, Kind, Result, ScanOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::keys::{EVENTUAL, Whole, keys_so_far};
use super::options::ClientOptions;
use super::outcome::Outcome;
use super::output::{Output, Progress, complain};
use super::{duration, tasks};

#[derive(Args, Debug)]
pub(super) struct Buckets {
    #[command(subcommand)]
    pub(super) command: Option<BucketCommand>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Debug, Subcommand)]
pub(super) enum BucketCommand {
    /// List all buckets and their settings.
    List,
    /// Create a bucket.
    Create {
        /// Bucket name.
        name: String,
        /// Strong: each read returns the latest write. Eventual: can accept writes while most replicas are
        /// unreachable, and keeps concurrent values. The kind cannot be changed later.
        #[arg(long, value_parser = ["strong", "eventual"], default_value = "strong")]
        kind: String,
        /// Keep all keys in one shard, so that a transaction can use any of them. This cannot be changed later.
        #[arg(long)]
        colocated: bool,
        #[command(flatten)]
        settings: SettingOptions,
    },
    /// Change the settings of a bucket. Omitted ones keep their values.
    Alter {
        /// Bucket name.
        name: String,
        #[command(flatten)]
        settings: SettingOptions,
    },
    /// Delete all keys of a bucket, but keep the bucket.
    Clear {
        /// Bucket name.
        name: String,
    },
    /// Delete a bucket and all its data.
    ///
    /// It then waits until every member has deleted the data, even one that is down. --timeout ends only that wait.
    Drop {
        /// Bucket name.
        name: String,
    },
}

// The fields are named as in the JSON of `BucketSettings` and `BucketChanges`. Clap would print a doc comment.
#[derive(Args, Debug, Serialize)]
pub(super) struct SettingOptions {
    /// Number of replicas, 1 to 7, or per data centre: eu=3,us=2. A new bucket has 3.
    #[arg(short, value_parser = parse_value)]
    n: Option<Value>,
    /// Replicas that must answer a read: a number or a consistency level.
    #[arg(short, value_parser = parse_value, help_heading = EVENTUAL)]
    r: Option<Value>,
    /// Replicas that must store a write: a number or a consistency level.
    #[arg(short, value_parser = parse_value, help_heading = EVENTUAL)]
    w: Option<Value>,
    /// Let fallback nodes stand in for unavailable replicas.
    #[arg(long, value_name = "BOOL", help_heading = EVENTUAL)]
    sloppy: Option<bool>,
    /// How reads resolve concurrent values: lww returns the latest, siblings returns all.
    #[arg(long, value_parser = ["lww", "siblings"], help_heading = EVENTUAL)]
    resolver: Option<String>,
    /// Default time to live of values, such as 30s, 12h or 7d; 0: values never expire.
    #[arg(long = "ttl", value_parser = duration::milliseconds, value_name = "TIME")]
    ttl_ms: Option<u64>,
    /// Let each owner of a strong bucket answer reads itself. Writes then wait for all owners that read.
    #[arg(long, value_name = "BOOL")]
    local_reads: Option<bool>,
    /// Let Redis clients run Lua scripts in a strong bucket.
    #[arg(long, value_name = "BOOL")]
    scripts: Option<bool>,
    /// Make a strong bucket a cache, which evicts the least recently used values beyond this size.
    #[arg(long, value_name = "BYTES")]
    max_bytes: Option<u64>,
}

impl SettingOptions {
    /// Converts the given settings to a `BucketSettings` or to `BucketChanges`.
    fn convert<T: DeserializeOwned>(&self) -> Result<T> {
        let fault = |error: serde_json::Error| Error::invalid(error.to_string());
        let mut settings = serde_json::to_value(self).map_err(fault)?;
        if let Value::Object(settings) = &mut settings {
            settings.retain(|_, value| !value.is_null());
        }
        serde_json::from_value(settings).map_err(fault)
    }
}

/// Parses a number, a name, or a number for each data centre: `2`, `quorum`, `eu=3,us=2`.
fn parse_value(text: &str) -> Result<Value, String> {
    let number_or_name = |text: &str| {
        text.parse::<u64>()
            .map_or_else(|_| Value::from(text), Value::from)
    };
    if !text.contains('=') {
        return Ok(number_or_name(text));
    }
    let part = |part: &str| match part.split_once('=') {
        Some((centre, owners)) => Ok((centre.to_owned(), number_or_name(owners))),
        None => Err(format!("{part:?} has no data centre")),
    };
    text.split(',')
        .map(part)
        .collect::<Result<Map<String, Value>, String>>()
        .map(Value::Object)
}

pub(super) async fn run(client: Client, out: Output, buckets: Buckets) -> Outcome {
    match buckets.command.unwrap_or(BucketCommand::List) {
        BucketCommand::List => list(&client.buckets()?, out),
        BucketCommand::Create {
            name,
            kind,
            colocated,
            settings,
        } => {
            let bucket_settings = BucketSettings {
                name,
                kind: kind.parse()?,
                colocated,
                ..settings.convert()?
            };
            create(&client, bucket_settings).await?;
            done(out, "create")
        }
        BucketCommand::Alter { name, settings } => {
            client.alter_bucket(&name, settings.convert()?).await?;
            done(out, "alter")
        }
        BucketCommand::Clear { name } => clear(&client, out, &name).await,
        BucketCommand::Drop { name } => {
            tasks::follow(
                client.drop_bucket(&name).await?,
                out,
                buckets.client.timeout,
            )
            .await
        }
    }
}

/// Reports success as JSON; prints nothing otherwise.
fn done(out: Output, what: &str) -> Outcome {
    if out.json {
        out.value(&serde_json::json!({ "done": what }))?;
    }
    Ok(())
}

/// Counts the keys that a clear has deleted. If it is dropped early, by Ctrl-C, it reports the count.
struct Clearing {
    out: Output,
    keys: AtomicU64,
    ended: bool,
}

impl Drop for Clearing {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        let keys = *self.keys.get_mut();
        // Deletes that were still running may have been applied as well.
        if self.out.json {
            complain(&serde_json::json!({ "interrupted": "clear", "keys": keys }).to_string());
        } else {
            complain(&format!(
                "ringkeep: interrupted: at least {keys} keys are deleted, the others are not"
            ));
        }
    }
}

/// An operator is told if the bucket keeps other settings.
async fn create(client: &Client, wanted: BucketSettings) -> Result<()> {
    client.create_bucket(wanted.clone()).await?;
    let differs = |bucket: &BucketSettings| bucket.name == wanted.name && !bucket.same_as(&wanted);
    if client.buckets()?.iter().any(differs) {
        return Err(Error::invalid(format!(
            "bucket {:?} exists with other settings: alter it, or choose another name",
            wanted.name
        )));
    }
    Ok(())
}

async fn clear(client: &Client, out: Output, name: &str) -> Outcome {
    // Created before the progress bar, so that its message is printed after the bar has ended.
    let mut clearing = Clearing {
        out,
        keys: AtomicU64::new(0),
        ended: false,
    };
    let bucket = client.bucket(name);
    let progress = Progress::new(out);
    let whole = Whole::default();
    // This future counts the keys for the progress bar, and then waits forever. So it never ends the `select!`.
    let counting = whole.count(&bucket, progress.is_seen());
    let shown = keys_so_far(progress, |keys| whole.share(keys));
    let advance = |keys: u64| {
        clearing.keys.store(keys, Ordering::Relaxed);
        shown(keys);
    };
    let cleared = tokio::select! {
        biased;
        cleared = bucket.clear(ScanOptions::default()).telling(&advance) => cleared,
        () = counting => Ok(0),
    };
    clearing.ended = true;
    drop(shown);
    let keys = cleared?;
    if out.json {
        out.value(&serde_json::json!({ "done": "clear", "keys": keys }))?;
    } else {
        out.line(format!("{keys} keys deleted"))?;
    }
    Ok(())
}

fn list(buckets: &[BucketSettings], out: Output) -> Outcome {
    if out.json {
        out.value(&buckets)?;
        return Ok(());
    }
    let heads = [
        "name",
        "kind",
        "n",
        "ttl",
        "local reads",
        "r",
        "w",
        "sloppy",
        "resolver",
    ]
    .map(str::to_owned);
    let row = |bucket: &BucketSettings| {
        let name = bucket.name.clone();
        let mut kind = text(&bucket.kind);
        if bucket.colocated {
            kind += ", colocated";
        }
        if let Some(bytes) = bucket.max_bytes {
            kind += &format!(", cache of {bytes} bytes");
        }
        let n = text(&bucket.n);
        let ttl = bucket
            .ttl_ms
            .map_or_else(|| "never".to_owned(), |ttl| format!("{ttl} ms"));
        let [r, w, sloppy, resolver] = match bucket.kind {
            Kind::Strong => ["-"; 4].map(str::to_owned),
            Kind::Eventual => [
                text(&bucket.r),
                text(&bucket.w),
                text(&bucket.sloppy),
                text(&bucket.resolver),
            ],
        };
        let local_reads = if bucket.kind == Kind::Strong {
            text(&bucket.local_reads)
        } else {
            "-".to_owned()
        };
        [name, kind, n, ttl, local_reads, r, w, sloppy, resolver]
    };
    let rows: Vec<_> = std::iter::once(heads)
        .chain(buckets.iter().map(row))
        .collect();
    Ok(out.table(&rows)?)
}

/// Formats a setting as in JSON, but without quotes.
fn text(setting: &impl Serialize) -> String {
    match serde_json::to_value(setting) {
        Ok(Value::String(text)) => text,
        other => other.unwrap_or_default().to_string(),
    }
}
