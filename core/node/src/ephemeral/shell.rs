//! Refuses replicas that a shell has started as process 1 of a container. The shell ignores SIGTERM, so old replicas
//! seem healthy until they are killed, and a deployment kills several at once.

use std::net::SocketAddr;
use std::path::PathBuf;

use ringkeep_base::{Error, Result, Settings};

const SHELLS: [&str; 4] = ["sh", "ash", "bash", "dash"];
/// SIGTERM is signal 15, and bit 0 of a mask stands for signal 1.
const SIGTERM_MASK: u64 = 1 << (15 - 1);
/// The numbers of two fields in proc_pid_stat(5).
const PARENT: usize = 4;
const CAUGHT_SIGNALS: usize = 34;

/// Checks that the platform's SIGTERM can reach this replica.
///
/// # Errors
/// `InvalidArgument` if a shell swallows it, unless `wait_for_ready` is off or all seeds are on this machine.
pub fn check_reached_by_sigterm(settings: &Settings) -> Result<()> {
    let is_deployed = settings.ephemeral
        && settings.wait_for_ready
        && !settings.seeds.iter().all(|seed| is_local(seed));
    if is_deployed && is_shell(1) && ignores_sigterm(1) && is_command_of_container() {
        let text = "process 1 is a shell that ignores SIGTERM, so a deployment would kill replicas without a \
            handover: write \"exec\" before the command that starts the application";
        return Err(Error::invalid(text).during("open"));
    }
    Ok(())
}

fn is_local(seed: &str) -> bool {
    seed.starts_with("localhost")
        || seed
            .parse::<SocketAddr>()
            .is_ok_and(|address| address.ip().is_loopback())
}

fn ignores_sigterm(process: u64) -> bool {
    stat_field(process, CAUGHT_SIGNALS).is_some_and(|caught| caught & SIGTERM_MASK == 0)
}

/// Whether only shells and this program lie between process 1 and this process. Any other program may be the
/// platform itself, as in a test.
fn is_command_of_container() -> bool {
    let mut process = u64::from(std::process::id());
    let own_program = program(process);
    while process != 1 && (is_shell(process) || program(process) == own_program) {
        let Some(parent) = stat_field(process, PARENT) else {
            break;
        };
        process = parent;
    }
    process == 1
}

fn program(process: u64) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{process}/exe")).ok()
}

fn is_shell(process: u64) -> bool {
    let command = std::fs::read_to_string(format!("/proc/{process}/cmdline")).unwrap_or_default();
    let name = command
        .split('\0')
        .next()
        .and_then(|path| path.rsplit('/').next());
    name.is_some_and(|name| SHELLS.contains(&name))
}

fn stat_field(process: u64, number: usize) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The second field is a name in brackets, which may contain anything.
    let (_, rest) = stat.rsplit_once(')')?;
    // Fields count from 1, and `rest` begins with the third.
    rest.split_whitespace().nth(number - 3)?.parse().ok()
}
