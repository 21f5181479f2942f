//! `ringkeep backup` and `restore`. This process writes or reads the archive itself.

use ringkeep::{AdminOperation, BackupOptions, Env, RestoreOptions, Variables};
use tokio::runtime::{Builder, Handle};

use super::arguments::{Backup, ClientOptions, Restore};
use super::outcome::Outcome;
use super::output::Output;
use super::{archive, connect, tasks};

pub(super) fn backup(Backup { target, client }: Backup) -> Outcome {
    let secret = archive::secret(&Variables::new(std::env::vars_os()));
    run(&target.clone(), &client, |_| {
        AdminOperation::Backup(BackupOptions { target, secret })
    })
}

pub(super) fn restore(restore: Restore) -> Outcome {
    let operation = |env: &Env| {
        AdminOperation::Restore(RestoreOptions {
            source: Some(restore.source.clone()),
            secret: archive::secret(&Variables::new(std::env::vars_os())),
            at_ms: restore.at.map(|moment| moment.unix_ms(env)),
            bucket: restore.bucket,
            prefix: restore.prefix,
            into: restore.into,
            replace: restore.replace,
            dry_run: restore.dry_run,
        })
    };
    run(&restore.source, &restore.client, operation)
}

fn run(
    place: &str,
    client: &ClientOptions,
    operation: impl FnOnce(&Env) -> AdminOperation,
) -> Outcome {
    Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let env = Env::system(Handle::current())?;
            // A wrong URL is refused without a cluster.
            ringkeep_store::open_archive(place, None, &env)?;
            let operation = operation(&env);
            let store = connect(client).await?;
            tasks::follow(
                store.start_task(operation).await?,
                Output::new(client.json),
                None,
            )
            .await
        })
}
