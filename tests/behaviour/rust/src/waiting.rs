//! Performs the steps about queues, rate limits, `get_or_set`, watches, mirrors and messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringkeep_store::{Bucket, Claim, Mirror, MirrorOptions, Subscription, Watch, WatchOptions};
use serde_json::{Value, json};

use crate::UNTIL;
use crate::case::{Step, bytes};
use crate::expect::{Gave, Outcome};
use crate::strong::no_options;
use crate::world::World;

/// The steps of this module.
#[rustfmt::skip]
pub(crate) const STEPS: [&str; 21] = [
    "get_or_set", "rate_limit", "push", "claim", "check_claim", "done", "give_back", "queue_stats", "dead_jobs",
    "requeue_job", "discard_job", "delete_queue", "watch_keys", "subscribe", "publish", "next", "close_feed", "mirror",
    "mirror_get", "mirror_sync", "fail_job",
];
const ABSENT: Gave = Gave::Value(None);

/// The handles that steps have started, by name.
#[derive(Default)]
pub(crate) struct Handles {
    claims: BTreeMap<String, Claim>,
    feeds: BTreeMap<String, Feed>,
    mirrors: BTreeMap<String, Mirror>,
}

enum Feed {
    Watch(Watch),
    Subscription(Subscription),
}

pub(crate) async fn perform(world: &mut World, step: &Step) -> Result<Outcome, String> {
    no_options(step)?;
    let bucket = match world.bucket(step) {
        Ok(bucket) => bucket,
        Err(error) => return Ok(Err(error)),
    };
    let has = |name: &str| step.arguments.contains_key(name);
    if has("queue") {
        about_queues(&mut world.handles, &bucket, step).await
    } else if has("claim") || has("feed") || has("mirror") {
        about_handles(&world.handles, step).await
    } else {
        about_the_bucket(&mut world.handles, &bucket, step).await
    }
}

async fn about_the_bucket(
    handles: &mut Handles,
    bucket: &Bucket,
    step: &Step,
) -> Result<Outcome, String> {
    let name = step.text("as").map(str::to_owned);
    Ok(match step.op.as_str() {
        "get_or_set" => {
            step.only(&["key", "value", "ttl_ms"])?;
            let value = step.bytes("value")?;
            let mut call = bucket
                .strong()
                .get_or_set(step.bytes("key")?, move || async move { Ok(value) });
            if let Some(ttl) = step.time("ttl_ms") {
                call = call.ttl(ttl);
            }
            call.await.map(|value| Gave::Value(Some(value)))
        }
        "rate_limit" => {
            step.only(&["key", "limit", "per_ms", "cost"])?;
            let (limit, per) = step
                .number("limit")
                .zip(step.time("per_ms"))
                .ok_or("limit or per_ms is missing")?;
            let call = bucket
                .strong()
                .rate_limit(step.bytes("key")?, limit, per)
                .cost(step.number("cost").unwrap_or(1));
            call.await.map(|found| {
                let waits = !found.retry_after.is_zero();
                Gave::Fields(
                    json!({"allowed": found.allowed, "remaining": found.remaining, "waits": waits}),
                )
            })
        }
        "watch_keys" => {
            step.only(&["as", "key", "prefix"])?;
            let key = step.arguments.get("key").map(bytes).transpose()?;
            let prefix = step.bytes_or_empty("prefix")?;
            let watch = bucket
                .watch(WatchOptions {
                    key,
                    prefix,
                    ..WatchOptions::default()
                })
                .await;
            keep(&mut handles.feeds, name?, watch.map(Feed::Watch))
        }
        "subscribe" => {
            step.only(&["as", "channel"])?;
            keep(
                &mut handles.feeds,
                name?,
                bucket
                    .subscribe(step.bytes("channel")?)
                    .await
                    .map(Feed::Subscription),
            )
        }
        "publish" => {
            step.only(&["channel", "value"])?;
            bucket
                .publish(step.bytes("channel")?, step.bytes("value")?)
                .await
                .map(|()| Gave::Nothing)
        }
        "mirror" => {
            step.only(&["as", "prefix", "max_bytes"])?;
            let prefix = step.bytes("prefix")?;
            let max_bytes = step.number("max_bytes");
            let mirror = bucket
                .mirror(MirrorOptions {
                    prefix,
                    max_bytes,
                    ..MirrorOptions::default()
                })
                .await;
            keep(&mut handles.mirrors, name?, mirror)
        }
        op => return Err(format!("{op} lacks an argument")),
    })
}

async fn about_queues(
    handles: &mut Handles,
    bucket: &Bucket,
    step: &Step,
) -> Result<Outcome, String> {
    step.only(&[
        "as",
        "queue",
        "value",
        "claim",
        "delay_ms",
        "ttl_ms",
        "wait_ms",
        "max_attempts",
        "backoff_ms",
    ])?;
    let mut queue = bucket.strong().queue(step.bytes("queue")?);
    if let Some(most) = step.number("max_attempts") {
        queue = queue.max_attempts(most);
    }
    if let Some(backoff) = step.time("backoff_ms") {
        queue = queue.backoff(backoff);
    }
    let job = |value: &Bytes, attempts: u32, error: Option<&str>| {
        Gave::Fields(json!({"value": text(value), "attempts": attempts, "error": error}))
    };
    let counted = |found: bool| Gave::Count(u64::from(found).into());
    Ok(match step.op.as_str() {
        "push" => {
            let push = queue
                .push(step.bytes("value")?)
                .delay(step.time("delay_ms").unwrap_or_default());
            push.await.map(|_| Gave::Nothing)
        }
        "claim" => {
            let name = step.text("as")?;
            let mut claim = queue.claim().wait(step.time("wait_ms").unwrap_or_default());
            if let Some(ttl) = step.time("ttl_ms") {
                claim = claim.ttl(ttl);
            }
            claim.await.map(|claim| {
                let Some(claim) = claim else { return ABSENT };
                let gave = job(claim.value(), claim.attempts(), claim.error());
                handles.claims.insert(name.to_owned(), claim);
                gave
            })
        }
        "queue_stats" => queue.stats().await.map(|stats| {
            Gave::Fields(
                json!({"waiting": stats.waiting, "claimed": stats.claimed, "dead": stats.dead}),
            )
        }),
        "dead_jobs" => {
            let dead = queue.dead(None, 1).await;
            dead.map(|dead| {
                dead.first().map_or(ABSENT, |first| {
                    job(&first.value, first.attempts, first.error.as_deref())
                })
            })
        }
        "requeue_job" => queue
            .requeue(named(&handles.claims, step, "claim")?.id())
            .await
            .map(counted),
        "discard_job" => queue
            .discard(named(&handles.claims, step, "claim")?.id())
            .await
            .map(counted),
        "delete_queue" => bucket
            .strong()
            .delete_queue(step.bytes("queue")?, None)
            .await
            .map(|count| Gave::Count(count.into())),
        op => return Err(format!("{op} has no argument queue")),
    })
}

async fn about_handles(handles: &Handles, step: &Step) -> Result<Outcome, String> {
    step.only(&[
        "claim", "value", "feed", "mirror", "key", "delay_ms", "wait_ms",
    ])?;
    let claim = named(&handles.claims, step, "claim");
    let feed = named(&handles.feeds, step, "feed");
    let mirror = named(&handles.mirrors, step, "mirror");
    let wait = Some(step.time("wait_ms").unwrap_or(UNTIL));
    Ok(match step.op.as_str() {
        "check_claim" => claim?.check().map(|()| Gave::Nothing),
        "done" => claim?.done().await.map(|()| Gave::Nothing),
        "fail_job" => claim?
            .fail(step.text("value")?)
            .await
            .map(|()| Gave::Nothing),
        "give_back" => claim?
            .release(step.time("delay_ms").unwrap_or_default())
            .await
            .map(|()| Gave::Nothing),
        "next" => match feed? {
            Feed::Watch(watch) => watch.next(wait).await.map(|change| {
                let Some(change) = change else { return ABSENT };
                let (value, versioned) =
                    (change.value.as_ref().map(text), change.version.is_some());
                Gave::Fields(
                    json!({"key": text(&change.key), "value": value, "versioned": versioned}),
                )
            }),
            Feed::Subscription(subscription) => subscription.next(wait).await.map(|message| {
                let Some(message) = message else {
                    return ABSENT;
                };
                let key = text(&message.channel);
                let value = text(&message.value);
                Gave::Fields(json!({"key": key, "value": value, "missed": message.missed}))
            }),
        },
        "close_feed" => {
            match feed? {
                Feed::Watch(watch) => watch.close(),
                Feed::Subscription(subscription) => subscription.close(),
            }
            Ok(Gave::Nothing)
        }
        "mirror_get" => mirror?.get(&step.bytes("key")?).map(Gave::Value),
        "mirror_sync" => {
            let mirror = mirror?;
            mirror
                .sync(None)
                .await
                .and_then(|()| mirror.len())
                .map(|keys| Gave::Count(keys.into()))
        }
        op => return Err(format!("{op} takes no handle")),
    })
}

fn keep<T>(
    handles: &mut BTreeMap<String, T>,
    name: String,
    started: ringkeep::Result<T>,
) -> Outcome {
    handles.insert(name, started?);
    Ok(Gave::Nothing)
}

fn named<'a, T>(
    handles: &'a BTreeMap<String, T>,
    step: &Step,
    argument: &str,
) -> Result<&'a T, String> {
    let name = step.text(argument)?;
    handles
        .get(name)
        .ok_or_else(|| format!("there is no {argument} {name:?}"))
}

fn text(bytes: &Bytes) -> Value {
    String::from_utf8_lossy(bytes).into()
}
