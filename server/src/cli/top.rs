//! `ringkeep top`: a live view of the cluster. Each member reports its pending hints and its operations since
//! the last update.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;
use ringkeep::Client;
use ringkeep_store::{MemberInfo, MemberStatus, Status};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::arguments::Top;
use super::cluster::{cells, summary};
use super::outcome::{Failure, Outcome};
use super::output::{Output, columns};
use super::terminal::{Look, Screen, course, told_to_end};

/// Time limit for a member's report. Without it, its row stays empty.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Number of updates in a sparkline.
const SPARKLINE_POINTS: usize = 30;

/// A member and its load.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    member: MemberInfo,
    /// Since the last update. `None` for the first one, or if the member did not answer.
    operations_per_second: Option<f64>,
    failed_per_second: Option<f64>,
    p99_ms: Option<f64>,
}

/// The data of one frame.
struct View {
    status: Status,
    busy: Vec<Row>,
}

impl View {
    /// The status, extended by the load of each member.
    fn json(&self) -> Value {
        let mut status = json!(self.status);
        if let Some(fields) = status.as_object_mut() {
            fields.insert("members".to_owned(), json!(self.busy));
        }
        status
    }
}

/// Earlier reports of the members.
#[derive(Default)]
struct Past {
    reports: BTreeMap<String, (Instant, MemberStatus)>,
    courses: BTreeMap<String, VecDeque<u64>>,
}

pub(super) async fn run(client: Client, out: Output, top: &Top) -> Outcome {
    let env = client.env().clone();
    let screen = Screen::new(out)?;
    let mut past = Past::default();
    for frames_left in (0..top.limit.unwrap_or(u64::MAX)).rev() {
        let next = env.deadline(top.every);
        let look = async {
            let view = past.look(&client).await?;
            screen.draw(&past.lines(&view), &view.json())?;
            if frames_left > 0 {
                env.sleep(next.remaining()).await;
            }
            Ok::<(), Failure>(())
        };
        tokio::select! {
            biased;
            // The last frame ignores keystrokes. They belong to the next program, such as a script's shell.
            () = told_to_end(&env), if frames_left > 0 => return Ok(()),
            looked = look => looked?,
        }
    }
    Ok(())
}

impl Past {
    async fn look(&mut self, client: &Client) -> ringkeep::Result<View> {
        let mut status = client.status().await?;
        let reports = join_all(
            status
                .members
                .iter()
                .map(|member| client.member_status(&member.id, TIMEOUT)),
        )
        .await;
        let now = client.env().now();
        // The hints for a member are stored on the other members, so add up their reports.
        for member in &mut status.members {
            let reported = reports
                .iter()
                .flatten()
                .flat_map(|report| &report.cluster.members);
            member.hints_pending = reported
                .filter(|other| other.id == member.id)
                .map(|other| other.hints_pending)
                .sum();
        }
        let mut busy = Vec::new();
        for (member, report) in status.members.iter().zip(reports) {
            busy.push(self.row(member, now, report.ok()));
        }
        Ok(View { status, busy })
    }

    fn row(&mut self, member: &MemberInfo, now: Instant, report: Option<MemberStatus>) -> Row {
        let mut row = Row {
            member: member.clone(),
            operations_per_second: None,
            failed_per_second: None,
            p99_ms: None,
        };
        let before = self.reports.remove(&member.id);
        if let (Some(report), Some((then, before))) = (&report, before) {
            let seconds = (now - then).as_secs_f64();
            let done = report.done.since(&before.done);
            row.operations_per_second = Some(done.count() as f64 / seconds);
            row.failed_per_second =
                Some(report.failed.saturating_sub(before.failed) as f64 / seconds);
            row.p99_ms = done.quantile(0.99).map(|took| took.as_secs_f64() * 1e3);
            let course = self.courses.entry(member.id.clone()).or_default();
            course.push_back(done.count());
            if course.len() > SPARKLINE_POINTS {
                course.pop_front();
            }
        }
        if let Some(report) = report {
            self.reports.insert(member.id.clone(), (now, report));
        }
        row
    }

    fn lines(&self, view: &View) -> Vec<String> {
        let heads = [
            "",
            "id",
            "state",
            "address",
            "owns",
            "hints_pending",
            "ops/s",
            "failed/s",
            "p99",
            "",
        ]
        .map(str::to_owned);
        let number = |number: Option<f64>| {
            number.map_or_else(|| "-".to_owned(), |number| format!("{number:.0}"))
        };
        let row_cells = |row: &Row| {
            let [index, id, state, address, owns, pending] = cells(&row.member);
            let [operations, failed] =
                [row.operations_per_second, row.failed_per_second].map(number);
            let p99 = row
                .p99_ms
                .map_or_else(|| "-".to_owned(), |ms| format!("{ms:.2} ms"));
            let past = self.courses.get(&row.member.id);
            let past = past.map_or_else(String::new, |past| course(past.iter().copied()));
            [
                index, id, state, address, owns, pending, operations, failed, p99, past,
            ]
        };
        let rows: Vec<_> = std::iter::once(heads)
            .chain(view.busy.iter().map(row_cells))
            .collect();
        let table = columns(&rows);
        let looks = view.busy.iter().map(|row| match row.member.state.as_str() {
            "up" => Look::Plain,
            "down" => Look::Bad,
            _ => Look::Warning,
        });
        let health = match view.status.health.as_str() {
            "healthy" => Look::Good,
            "degraded" => Look::Warning,
            _ => Look::Bad,
        };
        let mut lines = vec![health.paint(&summary(&view.status)), String::new()];
        let looks = std::iter::once(Look::Head).chain(looks);
        lines.extend(table.iter().zip(looks).map(|(line, look)| look.paint(line)));
        lines.push(String::new());
        lines.extend(view.status.notes.iter().cloned());
        lines.push(Look::Quiet.paint("q quit"));
        lines
    }
}
