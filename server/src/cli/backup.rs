//! `ringkeep cluster backup` and `restore`. This process writes or reads the archive itself.

use ringkeep::{AdminOperation, BackupOptions, Client, RestoreOptions, Variables};

use super::arguments::{Backup, Restore};
use super::outcome::Outcome;
use super::output::Output;
use super::{archive, tasks};

pub(super) async fn backup(client: Client, out: Output, backup: Backup) -> Outcome {
    let operation = AdminOperation::Backup(BackupOptions {
        target: backup.target,
        secret: archive::secret(&Variables::new(std::env::vars_os())),
    });
    tasks::follow(client.start_task(operation).await?, out, None).await
}

pub(super) async fn restore(client: Client, out: Output, restore: Restore) -> Outcome {
    let operation = AdminOperation::Restore(RestoreOptions {
        source: Some(restore.source),
        secret: archive::secret(&Variables::new(std::env::vars_os())),
        at_ms: restore.at.map(|moment| moment.unix_ms(client.env())),
        bucket: restore.bucket,
        prefix: restore.prefix,
        into: restore.into,
        replace: restore.replace,
        dry_run: restore.dry_run,
    });
    tasks::follow(client.start_task(operation).await?, out, None).await
}
