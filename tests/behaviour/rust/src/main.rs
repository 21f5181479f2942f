//! Runs the behaviour suite in Rust: `cargo test -p ringkeep-behaviour [PART OF A NAME]`.
//! `tests/behaviour/README.md` specifies the cases.
#![expect(
    clippy::disallowed_methods,
    reason = "the runner is outside every simulation: real time, real waiting"
)]

mod case;
mod expect;
mod steps;
mod strong;
mod waiting;
mod world;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use case::{Case, Step};
use libtest_mimic::{Arguments, Trial};
use world::World;

/// Time limits: for whatever a step waits for, and for a whole case. Far longer than necessary, because the
/// machine may be slow.
const UNTIL: Duration = Duration::from_secs(120);
const CASE: Duration = Duration::from_secs(400);

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let (runtime, cases) = match (runtime, case::load(&directory)) {
        (Ok(runtime), Ok(cases)) => (runtime, cases),
        (Err(error), _) => return fault(&error.to_string()),
        (_, Err(error)) => return fault(&error),
    };
    let trials = cases.into_iter().map(|(file, case)| {
        let name = format!("{file}::{}", case.name);
        let skipped = case.skip.contains_key("rust");
        let runtime = runtime.handle().clone();
        let test = move || {
            let ran = runtime.block_on(async { tokio::time::timeout(CASE, run(&case)).await });
            Ok(ran.unwrap_or_else(|_| Err(format!("took longer than {} s", CASE.as_secs())))?)
        };
        Trial::test(name, test).with_ignored_flag(skipped)
    });
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

fn fault(text: &str) -> ExitCode {
    println!("{text}");
    ExitCode::FAILURE
}

async fn run(case: &Case) -> Result<(), String> {
    let mut world = World::new(&case.setup).await?;
    let mut result = Ok(());
    for (at, step) in case.steps.iter().enumerate() {
        result = attempt(&mut world, step)
            .await
            .map_err(|fault| format!("step {} ({}): {fault}", at + 1, step.op));
        if result.is_err() {
            break;
        }
    }
    world.end().await;
    result
}

async fn attempt(world: &mut World, step: &Step) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let outcome = steps::perform(world, step).await?;
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let now = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        let checked = expect::check(step.expect.as_ref(), &outcome, now, world);
        if checked.is_ok() || !step.until || began.elapsed() > UNTIL {
            return checked;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
