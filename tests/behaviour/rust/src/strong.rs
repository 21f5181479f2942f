//! Performs the steps that need a strong bucket: counters, atomic updates, transactions and locks.

use std::time::Duration;

use bytes::Bytes;
use ringkeep_base::error::Error;
use ringkeep_store::{Bucket, Transaction, WriteOptions};
use serde_json::Value;

use crate::case::{Step, bytes, bytes_list, pair};
use crate::expect::{Gave, Outcome};
use crate::world::World;

/// Performs steps that change values atomically.
pub(crate) async fn about_values(
    bucket: &Bucket,
    step: &Step,
    write: WriteOptions,
) -> Result<Outcome, String> {
    Ok(match step.op.as_str() {
        "incr" => {
            step.only(&["key", "by"])?;
            let by = step
                .arguments
                .get("by")
                .map_or(Some(1), Value::as_i64)
                .ok_or("by is no number")?;
            let sum = bucket
                .strong()
                .incr(step.bytes("key")?, by)
                .options(write)
                .await;
            sum.map(|sum| Gave::Count(sum.into()))
        }
        "append" => {
            step.only(&["key", "value"])?;
            let length = bucket
                .strong()
                .append(step.bytes("key")?, step.bytes("value")?)
                .options(write)
                .await;
            length.map(|length| Gave::Count(length.into()))
        }
        "touch" => {
            step.only(&["key", "ttl_ms"])?;
            let ttl = Duration::from_millis(
                step.argument("ttl_ms")?
                    .as_u64()
                    .ok_or("ttl_ms is no number")?,
            );
            let exists = bucket
                .strong()
                .touch(step.bytes("key")?, ttl)
                .options(write)
                .await;
            exists.map(|exists| Gave::Count(u64::from(exists).into()))
        }
        "update" => {
            step.only(&["key", "append"])?;
            let end = step.arguments.get("append").map(bytes).transpose()?;
            let update = bucket.strong().update(step.bytes("key")?, move |before| {
                let before = before.cloned().unwrap_or_default();
                Ok(end
                    .as_ref()
                    .map(|end| [before, end.clone()].concat().into()))
            });
            update.options(write).await.map(Gave::Value)
        }
        "transaction" => transaction(bucket, step, write.retry).await?,
        unknown => return Err(format!("unknown op {unknown:?}")),
    })
}

async fn transaction(
    bucket: &Bucket,
    step: &Step,
    retry: Option<String>,
) -> Result<Outcome, String> {
    step.only(&["get", "put", "delete", "push", "meanwhile"])?;
    if step.options.keys().any(|name| name != "retry") {
        return Err("a transaction takes only the option retry here".to_owned());
    }
    let keys = |name: &str| step.arguments.get(name).map_or(Ok(Vec::new()), bytes_list);
    let (read, deleted) = (keys("get")?, keys("delete")?);
    let pairs = |name: &str| match step.arguments.get(name) {
        Some(_) => step
            .list(name)?
            .iter()
            .map(pair)
            .collect::<Result<Vec<(Bytes, Bytes)>, _>>(),
        None => Ok(Vec::new()),
    };
    let (written, pushed) = (pairs("put")?, pairs("push")?);
    let meanwhile = step.arguments.get("meanwhile").map(pair).transpose()?;
    let mut runs = 0_u64;
    let run = async |transaction: &mut Transaction| {
        runs += 1;
        let mut values = Vec::new();
        for key in &read {
            values.push(transaction.get(key.clone()).await?);
        }
        for (key, value) in &written {
            transaction.put(key.clone(), value.clone());
        }
        for key in &deleted {
            transaction.delete(key.clone());
        }
        for (queue, value) in &pushed {
            transaction.push(queue.clone(), value.clone(), Duration::ZERO);
        }
        if let (1, Some((key, value))) = (runs, &meanwhile) {
            bucket.put(key.clone(), value.clone()).await?;
        }
        Ok::<_, Error>(values)
    };
    let ended = match retry {
        Some(request) => bucket
            .strong()
            .retry_transaction(&request, run)
            .await
            .map(Option::unwrap_or_default),
        None => bucket.strong().transaction(run).await,
    };
    Ok(ended.map(|values| Gave::Transaction { values, runs }))
}

/// Performs steps about locks.
pub(crate) async fn about_locks(world: &mut World, step: &Step) -> Result<Outcome, String> {
    no_options(step)?;
    if step.op == "lock" {
        return take_lock(world, step).await;
    }
    step.only(&["lock"])?;
    let name = step.text("lock")?;
    let lock = world
        .locks
        .get(name)
        .ok_or_else(|| format!("there is no lock {name:?}"))?;
    let ended = if step.op == "check_lock" {
        lock.check()
    } else {
        lock.release().await
    };
    Ok(ended.map(|()| Gave::Nothing))
}

async fn take_lock(world: &mut World, step: &Step) -> Result<Outcome, String> {
    step.only(&["as", "key", "ttl_ms", "wait_ms", "permits"])?;
    let name = step.text("as")?;
    let mut lock = match world.bucket(step) {
        Ok(bucket) => bucket.strong().lock(step.bytes("key")?),
        Err(error) => return Ok(Err(error)),
    };
    if let Some(permits) = step.number("permits") {
        lock = lock.permits(permits);
    }
    if let Some(ttl) = step.time("ttl_ms") {
        lock = lock.ttl(ttl);
    }
    if let Some(wait) = step.time("wait_ms") {
        lock = lock.wait(wait);
    }
    Ok(lock.await.map(|lock| {
        let fence = lock.fence();
        world.save_version(name, fence);
        world.locks.insert(name.to_owned(), lock);
        Gave::Fence(fence)
    }))
}

pub(crate) fn no_options(step: &Step) -> Result<(), String> {
    if step.options.is_empty() {
        Ok(())
    } else {
        Err(format!("{} takes no options here", step.op))
    }
}
