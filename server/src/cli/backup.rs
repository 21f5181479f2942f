//! `ringkeep backup` and `restore`. This process reads or writes the file of a whole cluster, or reads
//! an archive.

use std::path::Path;

use ringkeep::{AdminOperation, Env, Error, Variables};
use ringkeep_base::settings::{check_archive_url, check_path};
use ringkeep_store::{Replacement, RestoreArchive};
use tokio::runtime::{Builder, Handle};

use super::arguments::{Backup, Restore};
use super::outcome::{Failure, Outcome};
use super::output::Output;
use super::{INTERRUPTED, archive, connect, tasks};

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

pub(super) fn restore(restore: &Restore) -> Outcome {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let out = Output::new(restore.client.json);
        let operation = operation(restore, &Env::system(Handle::current())?)?;
        let task = connect(&restore.client)
            .await?
            .start_task(operation)
            .await?;
        tasks::wait(&task, out, None).await?;
        tasks::done(out, "restore", &task.report().detail)
    })
}

fn operation(restore: &Restore, env: &Env) -> Result<AdminOperation, Error> {
    if let Some(url) = restore.source.to_str().filter(|text| text.contains("://")) {
        check_archive_url(url)?;
        return Ok(AdminOperation::RestoreArchive(RestoreArchive {
            url: url.to_owned(),
            secret: archive::secret(&Variables::new(std::env::vars_os())),
            at_ms: restore.at.map(|moment| moment.unix_ms(env)),
            bucket: restore.bucket.clone(),
            merge: restore.merge,
        }));
    }
    check_path("the backup file", &restore.source)?;
    if restore.at.is_some() || restore.bucket.is_some() {
        return Err(Error::invalid(
            "--at and --bucket need an archive: give its URL, such as file:///directory",
        ));
    }
    Ok(AdminOperation::RestoreFile {
        path: restore.source.clone(),
        merge: restore.merge,
    })
}
