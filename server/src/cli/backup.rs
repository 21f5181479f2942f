//! `ringkeep backup` and `restore`. This process reads or writes the file of a whole cluster.

use std::path::Path;

use ringkeep::AdminOperation;
use ringkeep_store::Replacement;
use tokio::runtime::Builder;

use super::arguments::{Backup, Restore};
use super::outcome::{Failure, Outcome};
use super::output::Output;
use super::{INTERRUPTED, connect, tasks};

pub(super) fn backup(Backup { file, client }: &Backup) -> Outcome {
    let is_stream = file == Path::new("-") || !Replacement::suits(file);
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let out = Output::new(client.json);
        let task = connect(client).await?.backup_file(file).await?;
        tokio::select! {
            biased;
            // Ending the runtime removes the temporary file.
            _ = tokio::signal::ctrl_c(), if !is_stream => return Err(Failure::Reported(INTERRUPTED)),
            ended = tasks::wait(&task, out, None) => ended?,
        }
        if is_stream { Ok(()) } else { tasks::done(out, "backup", &task.report().detail) }
    })
}

pub(super) fn restore(
    Restore {
        file,
        merge,
        client,
    }: &Restore,
) -> Outcome {
    Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let out = Output::new(client.json);
            let restore = AdminOperation::RestoreFile {
                path: file.clone(),
                merge: *merge,
            };
            let task = connect(client).await?.start_task(restore).await?;
            tasks::wait(&task, out, None).await?;
            tasks::done(out, "restore", &task.report().detail)
        })
}
