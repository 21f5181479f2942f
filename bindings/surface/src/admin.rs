//! Admin commands by name, with JSON arguments and JSON answers, identical in every language.

use std::sync::Arc;
use std::time::Duration;

use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hex;
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_store::{AdminOperation, EventsRequest, Store, TaskId};
use serde::{Deserialize, Serialize};

use crate::op::{Kind, Op};
use crate::scope::Scope;
use crate::task::{Known, report_text};

/// Default number of events per page.
const EVENTS_DEFAULT: u32 = 64;
/// The longest wait for an event, limited by how long a member holds one request.
const EVENTS_WAIT_MS_MAX: f64 = 10_000.0;

/// The maximum length of a command's arguments.
const JSON_BYTES_MAX: usize = 1 << 20;

/// Runs a command. A store that `is_remote` has no node of its own, whose topology would always be current.
pub(crate) fn run(
    scope: &Arc<Scope>,
    store: Store,
    is_remote: bool,
    command: &str,
    json: &str,
) -> Op<String> {
    match command {
        "status" => Op::new(
            scope,
            Kind::Read,
            async move { text(&store.status().await?) },
        ),
        "ring" | "buckets" => {
            if let Err(error) = no_arguments(json) {
                return Op::ready(Err(error));
            }
            let is_ring = command == "ring";
            Op::new(scope, Kind::Read, async move {
                if is_remote {
                    store.refresh().await?;
                }
                if is_ring {
                    text(&store.ring()?)
                } else {
                    text(&store.buckets()?)
                }
            })
        }
        "metrics" => Op::ready(no_arguments(json).and_then(|()| text(&store.metrics()))),
        "task" | "cancel_task" => match task_id(json) {
            Ok(id) => {
                let cancels = command == "cancel_task";
                Op::new(
                    scope,
                    if cancels { Kind::Write } else { Kind::Read },
                    async move {
                        let task = store.task(id).await?;
                        if cancels {
                            task.cancel().await?;
                        }
                        Ok(report_text(task.report()))
                    },
                )
            }
            Err(error) => Op::ready(Err(error)),
        },
        "explain" => match Key::parse(json) {
            Ok((bucket, key)) => {
                let explain = store.bucket(&bucket).explain(key);
                Op::new(scope, Kind::Read, async move { text(&explain.await?) })
            }
            Err(error) => Op::ready(Err(error.during("explain"))),
        },
        "events" => match EventsArguments::parse(json) {
            Ok(request) => Op::new(scope, Kind::Read, async move {
                text(&store.events_page(request).await?)
            }),
            Err(error) => Op::ready(Err(error.during("events"))),
        },
        "wait_archived" => match parse_json::<WaitArguments>(json) {
            Ok(arguments) => {
                let timeout = arguments.timeout_ms.map(Duration::from_millis);
                Op::new(scope, Kind::Read, async move {
                    store
                        .wait_archived_since(arguments.since_ms, timeout)
                        .await?;
                    Ok("{}".to_owned())
                })
            }
            Err(error) => Op::ready(Err(error.during("wait_archived"))),
        },
        operation => match parse_operation(operation, json) {
            Ok(operation) => Op::new(scope, Kind::Write, async move {
                Ok(report_text(store.start_task(operation).await?.report()))
            }),
            Err(error) => Op::ready(Err(error)),
        },
    }
}

pub(crate) fn text(answer: &impl Serialize) -> Result<String> {
    serde_json::to_string(answer).map_err(|error| {
        Error::new(ErrorKind::Internal, "the answer could not be written").with_source(error)
    })
}

fn task_id(json: &str) -> Result<TaskId> {
    parse_json::<Known>(json)?.task.parse()
}

/// Parses an admin operation and its arguments.
pub(crate) fn parse_operation(kind: &str, json: &str) -> Result<AdminOperation> {
    AdminOperation::parse(kind, parse_json(json)?)
}

fn no_arguments(json: &str) -> Result<()> {
    let arguments = json.trim();
    if arguments.is_empty() || arguments == "{}" || arguments == "null" {
        return Ok(());
    }
    Err(Error::invalid(
        "this command takes no arguments: leave them out",
    ))
}

fn parse_json<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T> {
    if json.len() > JSON_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the arguments have more than {JSON_BYTES_MAX} bytes"
        )));
    }
    let json = if json.trim().is_empty() { "{}" } else { json };
    serde_json::from_str(json).map_err(|error| Error::invalid(error.to_string()))
}

/// Arguments of `wait_archived`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WaitArguments {
    timeout_ms: Option<u64>,
    #[serde(default)]
    since_ms: u64,
}

/// Arguments of `explain`: the key as text or in hexadecimal.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    bucket: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
}

impl Key {
    fn parse(json: &str) -> Result<(String, Vec<u8>)> {
        let arguments: Self = parse_json(json)?;
        let key = match (arguments.key, arguments.key_hex) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(digits)) => hex::decode(&digits).ok_or_else(|| {
                Error::invalid("key_hex must be an even number of hexadecimal digits")
            })?,
            _ => return Err(Error::invalid("give either key, a text, or key_hex")),
        };
        Ok((
            arguments
                .bucket
                .unwrap_or_else(|| BUCKET_DEFAULT.to_owned()),
            key,
        ))
    }
}

/// Arguments of `events`: the position after the previous page, the page size, a time limit and filters.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct EventsArguments {
    after: Option<u64>,
    max: Option<u32>,
    timeout_ms: Option<f64>,
    source: Option<String>,
    since_ms: Option<u64>,
}

impl EventsArguments {
    fn parse(json: &str) -> Result<EventsRequest> {
        let arguments: Self = parse_json(json)?;
        let wait_ms = match arguments.timeout_ms {
            None => 0,
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "checked by the guard"
            )]
            Some(wait) if (0.0..=EVENTS_WAIT_MS_MAX).contains(&wait) => wait as u32,
            Some(wait) => {
                let text =
                    format!("timeout_ms={wait} is out of range: give 0 to {EVENTS_WAIT_MS_MAX}");
                return Err(Error::invalid(text));
            }
        };
        if arguments.max == Some(0) {
            return Err(Error::invalid("max=0 asks for no events: give at least 1"));
        }
        Ok(EventsRequest {
            after: arguments.after,
            max: arguments.max.unwrap_or(EVENTS_DEFAULT),
            wait_ms,
            source: arguments.source.unwrap_or_default(),
            since_ms: arguments.since_ms.unwrap_or_default(),
        })
    }
}
