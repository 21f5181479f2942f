//! `ringkeep archive`. Only `wait` needs a cluster: the other commands read the archive themselves.

use std::sync::Arc;

use clap::{Args, Subcommand};
use ringkeep::{Env, Error, ErrorKind, Variables};
use ringkeep_archive::{Span, set_aside_url};
use ringkeep_base::dates::{parse_rfc3339, rfc3339_ms};
use ringkeep_base::settings::Secret;
use ringkeep_base::sync::Mutex;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Handle};

use super::directory;
use super::options::ClientOptions;
use super::outcome::Outcome;
use super::output::{Output, Progress, complain, printable};
use super::{connect, duration, tasks};

#[derive(Args, Debug)]
pub(super) struct Archive {
    #[command(subcommand)]
    command: ArchiveCommand,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum ArchiveCommand {
    /// Try whether a bucket or a directory can hold an archive, and say what is missing.
    Check(Place),
    /// List the points in time that `restore --at` can load, and the writes that members have set aside.
    List(Place),
    /// Read and authenticate the segments of all points in time.
    Verify(Place),
    /// Wait until the archive has all writes that the cluster has. It cannot tell whether a recovery has lost earlier ones.
    Wait,
}

#[derive(Args, Debug)]
struct Place {
    /// The archive, or the directory of a backup. Its secret is RINGKEEP_ARCHIVE_SECRET, or else RINGKEEP_SECRET.
    #[arg(env = "RINGKEEP_ARCHIVE", hide_env_values = true)]
    url: String,
}

impl Place {
    fn open(&self) -> Result<Arc<ringkeep_archive::Archive>, Error> {
        let env = Env::system(Handle::current())?;
        let secret = secret(&Variables::new(std::env::vars_os()));
        ringkeep_store::open_archive(&self.url, secret.as_ref(), &env)
    }
}

/// A time on the command line, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Moment {
    Unix(u64),
    Ago(u64),
}

impl Moment {
    pub(super) fn unix_ms(self, env: &Env) -> u64 {
        match self {
            Self::Unix(unix_ms) => unix_ms,
            Self::Ago(ago_ms) => env.unix_ms().saturating_sub(ago_ms),
        }
    }
}

/// Parses a date with its zone, or a duration. A plain number could mean either, so it is refused.
pub(super) fn moment(text: &str) -> Result<Moment, String> {
    if let Some(unix_ms) = parse_rfc3339(text) {
        return Ok(Moment::Unix(unix_ms));
    }
    let has_unit = text.ends_with(|last: char| last.is_ascii_lowercase());
    match duration::milliseconds(text) {
        Ok(ago_ms) if has_unit => Ok(Moment::Ago(ago_ms)),
        _ => Err("expected a time with its zone, such as 2026-03-01T14:05:00Z, or 10m for ten minutes ago".to_owned()),
    }
}

/// The secret with which a node with these variables encrypts its archive.
pub(super) fn secret(variables: &Variables) -> Option<Secret> {
    let own = variables.get("archive_secret");
    own.or(variables.get("secret")).map(Secret::new)
}

pub(super) fn run(Archive { command, client }: &Archive) -> Outcome {
    let out = Output::new(client.json);
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match command {
            ArchiveCommand::Check(place) => check(place, out).await,
            ArchiveCommand::List(place) => list(place, out).await,
            ArchiveCommand::Verify(place) => verify(place, out).await,
            ArchiveCommand::Wait => {
                let store = connect(client).await?;
                store.wait_archived(client.timeout).await?;
                if let Some(path) = &client.path {
                    directory::check_archive(path)?;
                }
                tasks::done(
                    out,
                    "wait_archived",
                    "the archive has all writes that the cluster has now",
                )
            }
        }
    })
}

async fn check(place: &Place, out: Output) -> Outcome {
    let trials = place.open()?.check().await;
    let mut all = Vec::new();
    for (name, result) in &trials {
        let error = result.as_ref().err().map(Error::message);
        all.push(json!({ "check": name, "error": error }));
        if !out.json {
            out.line(printable(&format!("{name}: {}", error.unwrap_or("works"))))?;
        }
    }
    if out.json {
        out.value(&all)?;
    }
    Ok(trials.into_iter().try_for_each(|(_, result)| result)?)
}

async fn list(place: &Place, out: Output) -> Outcome {
    let archive = place.open()?;
    let spans = archive.history().await?;
    let mut set_aside = Vec::new();
    for member in archive.list_set_aside().await? {
        let url = set_aside_url(&place.url, &member);
        match archive.set_aside_by(&member).history().await {
            Ok(mut history) => set_aside.extend(history.pop().map(|span| (url, span))),
            Err(error) => complain(&printable(&format!(
                "{url} cannot be read: {}",
                error.message()
            ))),
        }
    }
    if out.json {
        let mut all: Vec<_> = spans.iter().map(|span| span_json(span, None)).collect();
        all.extend(
            set_aside
                .iter()
                .map(|(url, span)| span_json(span, Some(url))),
        );
        return Ok(out.value(&all)?);
    }
    let heads = [
        "first",
        "last",
        "points",
        "generation",
        "stored_bytes",
        "buckets",
    ];
    let mut rows = vec![heads.map(str::to_owned)];
    for span in &spans {
        rows.push([
            rfc3339_ms(span.first_ms),
            rfc3339_ms(span.last_ms),
            span.points.to_string(),
            span.generation.to_string(),
            span.stored_bytes.to_string(),
            printable(&span.buckets.join(",")).into_owned(),
        ]);
    }
    out.table(&rows)?;
    for (url, span) in &set_aside {
        let text = format!(
            "set aside at {}, from the buckets {}: {url}",
            rfc3339_ms(span.last_ms),
            span.buckets.join(",")
        );
        out.line(printable(&text))?;
    }
    Ok(())
}

fn span_json(span: &Span, set_aside: Option<&str>) -> Value {
    json!({
        "first": rfc3339_ms(span.first_ms),
        "last": rfc3339_ms(span.last_ms),
        "points": span.points,
        "generation": span.generation,
        "stored_bytes": span.stored_bytes,
        "buckets": span.buckets,
        "set_aside": set_aside,
    })
}

async fn verify(place: &Place, out: Output) -> Outcome {
    let archive = place.open()?;
    // Intact segments are of no use before the first upload is complete.
    let newest = archive.point(None).await?;
    let progress = Mutex::new(Progress::new(out));
    let show = |done: f64| progress.lock().show(Some(done), "reading segments");
    let segments = match archive.verify(None, &show).await {
        Err(error) if error.kind() == ErrorKind::Corruption => {
            archive.verify(Some(&newest.head), &show).await?;
            let text = format!(
                "the newest point is intact, but earlier ones are not: {}",
                error.message()
            );
            return Err(Error::corrupt(text).into());
        }
        verified => verified?,
    };
    progress.lock().end();
    tasks::done(out, "verify", &format!("{segments} segments are intact"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_date_with_a_zone_or_a_duration_with_a_unit() {
        assert_eq!(moment("1970-01-01T01:00:02+01:00"), Ok(Moment::Unix(2_000)));
        assert_eq!(moment("10m"), Ok(Moment::Ago(600_000)));
        for wrong in [
            "",
            "2026",
            "1700000000",
            "2026-03-01",
            "2026-03-01T14:05:00",
            "yesterday",
        ] {
            assert!(moment(wrong).is_err(), "{wrong}");
        }
    }
}
