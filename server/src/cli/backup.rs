//! `ringkeep backup` and `restore`. This process reads or writes the file of a whole cluster. With `--path`, a node
//! on this machine does the work instead.

use std::path::Path;

use ringkeep::{AdminOperation, Error};
use ringkeep_store::Replacement;
use tokio::runtime::Builder;

use super::arguments::{Backup, Restore};
use super::outcome::{Failure, Outcome};
use super::output::Output;
use super::{INTERRUPTED, connect, local, tasks};

pub(super) fn backup(Backup { file, path, client }: &Backup) -> Outcome {
    if let Some(path) = path {
        return local::backup(path, client, file);
    }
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
        files,
        merge,
        path,
        client,
    }: &Restore,
) -> Outcome {
    let file = match (path, &files[..]) {
        (Some(path), _) => return local::restore(path, client, files),
        (None, [file]) => file,
        _ => {
            return Err(
                Error::invalid("give one file, or the backups of nodes with --path").into(),
            );
        }
    };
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
