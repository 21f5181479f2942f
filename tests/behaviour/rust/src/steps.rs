//! Performs a step. The outer `Err` is a mistake in the case; the inner one is an error that the library
//! returned.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::{Detail, Error, ErrorKind};
use ringkeep_server::program;
use ringkeep_store::{
    AdminOperation, Bucket, Condition, Context, ReadOptions, ScanOptions, Task, Ttl,
    Value as Sibling, WriteOptions,
};
use serde_json::{Value, json};

use crate::case::{Step, bytes, bytes_list, pair};
use crate::expect::{Gave, Outcome};
use crate::world::{World, forged};
use crate::{UNTIL, strong, waiting};

/// Performs a step and saves its context and version if the step has a `save` field.
pub(crate) async fn perform(world: &mut World, step: &Step) -> Result<Outcome, String> {
    let outcome = match step.op.as_str() {
        "open" | "connect" | "address" | "ready" | "close" | "write_file" | "buckets"
        | "status" | "wait_archived" => about_stores(world, step).await?,
        "certificates" => certificates(world, step)?,
        "member" => member(world, step).await?,
        "create_bucket" | "alter_bucket" | "alter_member" | "recover" | "finish_upgrade" => {
            let arguments = Value::Object(step.arguments.clone());
            start(world, &step.store, &step.op, &arguments)
                .await
                .map(|_| Gave::Nothing)
        }
        "start_job" | "wait_job" | "cancel_job" | "job" => about_tasks(world, step).await?,
        "forge" | "round_trip" => about_contexts(world, step)?,
        "kill" | "restart" | "settle" | "partition" | "heal" => {
            about_the_cluster(world, step).await?
        }
        "watch" | "event" => about_events(world, step).await?,
        "lock" | "check_lock" | "release" => strong::about_locks(world, step).await?,
        op if waiting::STEPS.contains(&op) => waiting::perform(world, step).await?,
        _ => match world.bucket(step) {
            Ok(bucket) => about_keys(world, &bucket, step).await?,
            Err(error) => Err(error),
        },
    };
    if let Some(name) = step
        .save
        .as_deref()
        .filter(|_| !["address", "member", "forge", "round_trip"].contains(&step.op.as_str()))
    {
        if let Err(error) = &outcome
            && let Some(request) = error.request()
        {
            world.set(name, request.to_owned());
            return Ok(outcome);
        }
        let (context, version) = match &outcome {
            Ok(Gave::Receipt(receipt)) => (receipt.context().clone(), receipt.version()),
            Ok(Gave::Entry(entry)) => (entry.context().clone(), entry.version()),
            Err(error) => match error.detail() {
                Detail::Conflict { context, .. } => (Context::from_bytes(context.clone()), None),
                _ => return Ok(outcome),
            },
            Ok(gave) => return Err(format!("{gave:?} has no context to save")),
        };
        world.save_context(name, context);
        if let Some(version) = version {
            world.save_version(name, version);
        }
    }
    Ok(outcome)
}

async fn about_stores(world: &mut World, step: &Step) -> Result<Outcome, String> {
    Ok(match step.op.as_str() {
        "open" => {
            step.only(&["as", "path", "settings"])?;
            let settings = step
                .arguments
                .get("settings")
                .and_then(Value::as_object)
                .cloned()
                .unwrap_or_default();
            let path = step.arguments.get("path").and_then(Value::as_str);
            world
                .open(step.text("as")?, path, &settings)
                .await
                .map(|()| Gave::Nothing)
        }
        "connect" => {
            step.only(&["as", "uri", "settings"])?;
            let uri = format!("{}{}", step.text("uri")?, parameters(step));
            world
                .connect(step.text("as")?, &uri)
                .await
                .map(|()| Gave::Nothing)
        }
        "address" => {
            let name = step.save.as_deref().ok_or("address saves under a name")?;
            let address = world
                .address(&step.store)
                .ok_or("the store listens nowhere")?;
            world.set(name, address);
            Ok(Gave::Nothing)
        }
        "write_file" => {
            step.only(&["path", "value"])?;
            let path = std::path::PathBuf::from(world.expand(step.text("path")?));
            let written = std::fs::create_dir_all(path.parent().unwrap_or(&path))
                .and_then(|()| std::fs::write(&path, step.bytes("value").unwrap_or_default()));
            written.map_err(|e| e.to_string())?;
            Ok(Gave::Nothing)
        }
        op => match world.store(&step.store) {
            Err(error) => Err(error),
            Ok(opened) => match op {
                "ready" => opened
                    .store()
                    .ready(read_options(step)?.timeout)
                    .await
                    .map(|()| Gave::Nothing),
                "wait_archived" => opened
                    .store()
                    .wait_archived(None)
                    .await
                    .map(|()| Gave::Nothing),
                "close" => opened.store().close(None).await.map(|()| Gave::Nothing),
                "buckets" => {
                    let buckets = opened.store().buckets();
                    buckets.map(|found| {
                        Gave::Buckets(found.iter().map(|bucket| json!(bucket)).collect())
                    })
                }
                _ => opened.store().status().await.map(Gave::Status),
            },
        },
    })
}

/// Converts the settings of a step to URI parameters. Nested settings are joined with a dot, as in `tls.ca`.
fn parameters(step: &Step) -> String {
    let mut parameters = String::new();
    let mut add = |name: &str, value: &Value| {
        let before = if parameters.is_empty() { '?' } else { '&' };
        parameters.push_str(&format!(
            "{before}{name}={}",
            value.as_str().unwrap_or_default()
        ));
    };
    for (name, value) in step
        .arguments
        .get("settings")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
    {
        match value.as_object() {
            Some(parts) => parts
                .iter()
                .for_each(|(part, value)| add(&format!("{name}.{part}"), value)),
            None => add(name, value),
        }
    }
    parameters
}

/// Creates a test certificate authority and one certificate per role.
fn certificates(world: &World, step: &Step) -> Result<Outcome, String> {
    step.only(&["path"])?;
    let path = world.expand(step.text("path")?);
    match program::run(["ringkeep", "tools", "certs", path.as_str(), "--json"].map(OsString::from))
    {
        0 => Ok(Ok(Gave::Nothing)),
        code => Err(format!("ringkeep tools certs ended with {code}")),
    }
}

/// Sets a variable to the id of a member.
async fn member(world: &mut World, step: &Step) -> Result<Outcome, String> {
    let status = match world.store(&step.store) {
        Ok(opened) => opened
            .store()
            .status()
            .await
            .map_err(|error| error.to_string())?,
        Err(error) => return Ok(Err(error)),
    };
    let number = step.arguments.get("number").and_then(Value::as_u64);
    let found = status
        .members
        .into_iter()
        .find(|member| Some(member.number.into()) == number);
    world.set(
        step.save.as_deref().ok_or("member saves under a name")?,
        found.ok_or("no such member")?.id,
    );
    Ok(Ok(Gave::Nothing))
}

/// Starts an admin operation with its arguments as the case has them.
async fn start(world: &World, store: &str, kind: &str, arguments: &Value) -> Result<Task, Error> {
    let arguments = serde_json::from_str(&world.expand(&arguments.to_string()));
    let arguments = arguments.map_err(|error| Error::invalid(error.to_string()))?;
    world
        .store(store)?
        .store()
        .start_task(AdminOperation::parse(kind, arguments)?)
        .await
}

async fn about_tasks(world: &mut World, step: &Step) -> Result<Outcome, String> {
    if step.op == "start_job" {
        step.only(&["as", "command", "arguments"])?;
        let arguments = step
            .arguments
            .get("arguments")
            .cloned()
            .unwrap_or_else(|| json!({}));
        let started = start(world, &step.store, step.text("command")?, &arguments).await;
        return Ok(match started {
            Ok(task) => {
                world.tasks.insert(step.text("as")?.to_owned(), task);
                Ok(Gave::Nothing)
            }
            Err(error) => Err(error),
        });
    }
    step.only(&["job", "timeout_ms"])?;
    let name = step.text("job")?;
    let task = world
        .tasks
        .get(name)
        .ok_or_else(|| format!("no task {name:?}"))?;
    let limit = step
        .arguments
        .get("timeout_ms")
        .and_then(Value::as_u64)
        .map(Duration::from_millis);
    Ok(match step.op.as_str() {
        "wait_job" => task.wait(limit).await.map(|()| Gave::Nothing),
        "cancel_job" => task.cancel().await.map(|()| Gave::Nothing),
        _ => Ok(Gave::Progress(task.progress())),
    })
}

fn about_contexts(world: &mut World, step: &Step) -> Result<Outcome, String> {
    step.only(&["context"])?;
    let name = step
        .save
        .as_deref()
        .ok_or("a changed context is saved under a name")?;
    let context = world.context(step.text("context")?)?;
    let changed = if step.op == "forge" {
        forged(context)
    } else {
        Context::from_bytes(context.to_bytes())
    };
    world.save_context(name, changed);
    Ok(Ok(Gave::Nothing))
}

async fn about_the_cluster(world: &mut World, step: &Step) -> Result<Outcome, String> {
    step.only(&["node", "groups"])?;
    let index = step
        .arguments
        .get("node")
        .and_then(Value::as_u64)
        .and_then(|at| usize::try_from(at).ok());
    let cluster = world
        .cluster
        .as_mut()
        .ok_or("the case has no test cluster")?;
    let done = match (step.op.as_str(), index) {
        ("kill", Some(index)) => cluster.kill(index).await,
        ("restart", Some(index)) => cluster.restart(index).await,
        ("partition", None) => cluster.partition(&groups(step)?),
        ("heal", None) => {
            cluster.heal();
            Ok(())
        }
        ("settle", None) => cluster.settle(UNTIL).await,
        _ => return Err(format!("{} and its node do not fit", step.op)),
    };
    world.take_nodes();
    Ok(done.map(|()| Gave::Nothing))
}

fn groups(step: &Step) -> Result<Vec<Vec<usize>>, String> {
    serde_json::from_value(step.argument("groups")?.clone()).map_err(|e| format!("groups: {e}"))
}

/// Performs steps about event streams. Waiting for an event skips those of other kinds.
async fn about_events(world: &mut World, step: &Step) -> Result<Outcome, String> {
    if step.op == "watch" {
        step.only(&["as"])?;
        let events = match world.store(&step.store) {
            Ok(opened) => opened.store().events().await,
            Err(error) => Err(error),
        };
        return Ok(match events {
            Ok(events) => {
                world.streams.insert(step.text("as")?.to_owned(), events);
                Ok(Gave::Nothing)
            }
            Err(error) => Err(error),
        });
    }
    step.only(&["stream", "kind"])?;
    let name = step.text("stream")?;
    let kind = step.text("kind")?;
    let events = world
        .streams
        .get_mut(name)
        .ok_or_else(|| format!("no stream {name:?}"))?;
    let find = async {
        loop {
            match events.next().await {
                Ok(event) if event.kind == kind => return Ok(Gave::Event(event)),
                Ok(_) => {}
                Err(error) => return Err(error),
            }
        }
    };
    tokio::time::timeout(UNTIL, find)
        .await
        .map_err(|_| format!("no event {kind} came"))
}

async fn about_keys(world: &World, bucket: &Bucket, step: &Step) -> Result<Outcome, String> {
    let read = read_options(step)?;
    let write = write_options(world, step)?;
    Ok(match step.op.as_str() {
        "put" => {
            step.only(&["key", "value"])?;
            bucket
                .put(step.bytes("key")?, step.bytes("value")?)
                .options(write)
                .await
                .map(Gave::Receipt)
        }
        "get" => {
            step.only(&["key"])?;
            bucket
                .get(step.bytes("key")?)
                .options(read)
                .await
                .map(Gave::Value)
        }
        "read" => {
            step.only(&["key"])?;
            bucket
                .read(step.bytes("key")?)
                .options(read)
                .await
                .map(Gave::Entry)
        }
        "delete" => {
            step.only(&["key"])?;
            bucket
                .delete(step.bytes("key")?)
                .options(write)
                .await
                .map(Gave::Receipt)
        }
        "merge" => {
            step.only(&["key", "merge", "add"])?;
            let add = step.arguments.get("add").map(bytes).transpose()?;
            let name = step.text("merge")?.to_owned();
            let merge = bucket
                .eventual()
                .merge(step.bytes("key")?, move |siblings| {
                    merged(&name, siblings, add)
                });
            merge.options(write).await.map(Gave::Value)
        }
        "explain" => {
            step.only(&["key"])?;
            bucket
                .explain(step.bytes("key")?)
                .await
                .map(Gave::Explanation)
        }
        "get_many" => {
            step.only(&["keys"])?;
            let keys = bytes_list(step.argument("keys")?)?;
            Ok(Gave::Each(bucket.get_many(keys).options(read).await))
        }
        "put_many" => {
            step.only(&["items"])?;
            let items = step
                .list("items")?
                .iter()
                .map(pair)
                .collect::<Result<Vec<_>, _>>()?;
            put_many(bucket, items, write).await
        }
        "fill" => {
            step.only(&["count", "prefix"])?;
            let prefix = step.text("prefix")?;
            let count = step.argument("count")?.as_u64().unwrap_or(0);
            let key = |at| Bytes::from(format!("{prefix}{at:06}"));
            put_many(
                bucket,
                (0..count).map(|at| (key(at), key(at))).collect(),
                write,
            )
            .await
        }
        "scan" => {
            step.only(&["prefix", "start", "end", "limit"])?;
            scan(bucket, range(step, read)?).await
        }
        "clear" => {
            step.only(&["prefix"])?;
            bucket
                .clear(range(step, read)?)
                .await
                .map(|count| Gave::Count(count.into()))
        }
        "count" => {
            step.only(&["prefix"])?;
            bucket
                .count(range(step, read)?)
                .await
                .map(|count| Gave::Count(count.into()))
        }
        _ => strong::about_values(bucket, step, write).await?,
    })
}

async fn put_many(bucket: &Bucket, items: Vec<(Bytes, Bytes)>, options: WriteOptions) -> Outcome {
    let each = bucket.put_many(items).options(options).await;
    Ok(Gave::Each(
        each.into_iter()
            .map(|result| result.map(|_| None))
            .collect(),
    ))
}

async fn scan(bucket: &Bucket, options: ScanOptions) -> Outcome {
    let mut scan = bucket.scan(options);
    let mut items = Vec::new();
    while let Some(item) = scan.next().await? {
        let value = item
            .entry
            .value()
            .map(|value| value.map(|v| v.bytes.clone()).unwrap_or_default());
        items.push((item.key, value));
    }
    Ok(Gave::Items(items))
}

fn merged(merge: &str, siblings: &[Sibling], add: Option<Bytes>) -> Result<Option<Bytes>, Error> {
    match merge {
        "concat_sorted" => {
            let mut parts: Vec<Bytes> = siblings
                .iter()
                .map(|sibling| sibling.bytes.clone())
                .chain(add)
                .collect();
            parts.sort();
            Ok(Some(Bytes::from(parts.join(&b","[..]))))
        }
        "count" => Ok(Some(Bytes::from(siblings.len().to_string()))),
        "delete" => Ok(None),
        _ => Err(Error::new(
            ErrorKind::Canceled,
            format!("the merge {merge:?} gives up"),
        )),
    }
}

fn range(step: &Step, read: ReadOptions) -> Result<ScanOptions, String> {
    Ok(ScanOptions {
        prefix: step.bytes_or_empty("prefix")?,
        start: step.bytes_or_empty("start")?,
        end: step.bytes_or_empty("end")?,
        limit: step.arguments.get("limit").and_then(Value::as_u64),
        read,
    })
}

fn number(step: &Step, name: &str) -> Option<u32> {
    step.options
        .get(name)
        .and_then(Value::as_u64)
        .and_then(|n| u32::try_from(n).ok())
}

fn read_options(step: &Step) -> Result<ReadOptions, String> {
    let known = [
        "consistency",
        "r",
        "w",
        "timeout_ms",
        "ttl_ms",
        "sloppy",
        "context",
        "if_absent",
        "if_present",
        "if_match",
        "retry",
    ];
    if let Some(unknown) = step
        .options
        .keys()
        .find(|name| !known.contains(&name.as_str()))
    {
        return Err(format!("option {unknown} cannot be said here"));
    }
    let level = step
        .options
        .get("consistency")
        .and_then(Value::as_str)
        .map(str::parse)
        .transpose();
    Ok(ReadOptions {
        consistency: level.map_err(|error: Error| error.to_string())?,
        r: number(step, "r"),
        timeout: number(step, "timeout_ms").map(|ms| Duration::from_millis(ms.into())),
        sloppy: step.options.get("sloppy").and_then(Value::as_bool),
        ..ReadOptions::default()
    })
}

fn write_options(world: &World, step: &Step) -> Result<WriteOptions, String> {
    let ReadOptions {
        consistency,
        timeout,
        sloppy,
        ..
    } = read_options(step)?;
    let ttl = number(step, "ttl_ms").map(|ms| match ms {
        0 => Ttl::Never,
        ms => Ttl::After(Duration::from_millis(ms.into())),
    });
    let context = match step.options.get("context") {
        None => None,
        Some(Value::String(name)) => Some(world.context(name)?.clone()),
        Some(token) => Some(Context::from_bytes(bytes(
            token.get("bytes").ok_or("a context has bytes")?,
        )?)),
    };
    let is_set = |name: &str| step.options.get(name).and_then(Value::as_bool) == Some(true);
    let condition = match step.options.get("if_match") {
        Some(name) => Some(Condition::Version(
            world.version(name.as_str().unwrap_or_default())?,
        )),
        None if is_set("if_absent") => Some(Condition::Absent),
        None if is_set("if_present") => Some(Condition::Present),
        None => None,
    };
    Ok(WriteOptions {
        consistency,
        w: number(step, "w"),
        timeout,
        sloppy,
        ttl,
        context,
        condition,
        retry: step
            .options
            .get("retry")
            .and_then(Value::as_str)
            .map(|request| world.expand(request)),
        ..WriteOptions::default()
    })
}
