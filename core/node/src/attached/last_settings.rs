//! Tells the processes of a directory with which settings its node last ran. Only those of the process that runs the
//! node count, and a script may lack the variables of the application.

use std::fs;
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::{Durability, Secret, Settings};

use crate::notice;

/// Besides its URL, these say where an archive in a cloud is.
const ENDPOINT_VARIABLES: [&str; 7] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "AZURE_STORAGE_ENDPOINT",
    "GOOGLE_BASE_URL",
];

/// One setting of a process. Its file exists if the last process of the node had that setting.
struct Mark {
    name: &'static str,
    path: PathBuf,
    /// Hashes of the values that suit this process, beginning with the one that it uses. Empty without the setting.
    hashes: Vec<Vec<u8>>,
}

impl Mark {
    fn new(
        directory: &Path,
        name: &'static str,
        values: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Self {
        let hashes = values
            .into_iter()
            .map(|value| digest(&SHA256, value.as_ref()).as_ref().to_vec());
        Self {
            name,
            path: directory.join(format!("attach.{name}")),
            hashes: hashes.collect(),
        }
    }

    fn stored(&self) -> Option<Vec<u8>> {
        fs::read(&self.path).ok()
    }

    fn write(&self) {
        // Other processes must not see a half-written file at each takeover.
        if self.stored().as_ref() == self.hashes.first() {
            return;
        }
        let _full_disk = match self.hashes.first() {
            Some(hash) => fs::write(&self.path, hash),
            None => fs::remove_file(&self.path),
        };
        ringkeep_platform::files::inherit_owner(&self.path);
    }

    /// Whether the node had this setting, and this process has not.
    fn is_lacking(&self) -> bool {
        self.hashes.is_empty() && self.path.exists()
    }

    /// Fails if this process has the setting, and the node has none or another one.
    fn check(&self, consequence: &str) -> Result<()> {
        let suits = |stored| self.hashes.contains(&stored);
        if self.hashes.is_empty() || self.stored().is_some_and(suits) {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "{consequence}, because the process that runs its node has another setting {} or none: end that one, or \
            restart it with the variables of this one",
            self.name
        )))
    }
}

/// Compares the settings of this process with those of the last process that ran the node.
pub struct LastSettings {
    seeds: Mark,
    archive: Mark,
    archive_secret: Mark,
    archive_caches: Mark,
    durability: Mark,
}

impl LastSettings {
    /// Takes the settings of this process.
    #[must_use]
    pub fn new(directory: &Path, settings: &Settings) -> Self {
        let flag = |name, is_set: bool| Mark::new(directory, name, is_set.then_some(""));
        let has_archive = settings.archive.is_some();
        let secret = settings.secret_of_archive().filter(|_| has_archive);
        let secrets = secret.into_iter().flat_map(Secret::reveal);
        Self {
            seeds: flag("seeds", !settings.seeds.is_empty()),
            archive: Mark::new(directory, "archive", settings.archive.as_deref().map(place)),
            archive_secret: Mark::new(directory, "archive_secret", secrets),
            archive_caches: flag("archive_caches", has_archive && settings.archive_caches),
            durability: flag("durability", settings.durability == Durability::Sync),
        }
    }

    fn of_archive(&self) -> [&Mark; 3] {
        [&self.archive, &self.archive_secret, &self.archive_caches]
    }

    /// Records them, once this process has opened the node.
    pub(crate) fn write(&self) {
        if self.archive.is_lacking() {
            notice::warn(
                "this node no longer writes its archive, because this process lacks the setting archive",
            );
        }
        let others = [&self.seeds, &self.durability];
        for mark in self.of_archive().into_iter().chain(others) {
            mark.write();
        }
    }

    /// Refuses to run a shared node without its archive, or apart from its cluster.
    pub(super) fn check_takeover(&self) -> Result<()> {
        let marks = [&self.archive, &self.seeds];
        let Some(Mark { name, path, .. }) = marks.into_iter().find(|mark| mark.is_lacking()) else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "this process lacks the setting {name} of its directory, so it may not run its node: give it the variables of \
            the application, or start the application. To give up the {name}, delete {}",
            path.display()
        )))
    }

    /// Fails if this process has seeds, and the node has none.
    pub(super) fn check_seeds(&self) -> Result<()> {
        self.seeds
            .check("this process would be apart from its cluster")
    }

    /// Checks that the node writes the archive that this process would write.
    ///
    /// # Errors
    /// `InvalidArgument` with the setting that differs.
    pub fn check_archive(&self) -> Result<()> {
        let mut marks = self.of_archive().into_iter();
        marks.try_for_each(|mark| mark.check("the archive lacks the writes of this process"))
    }

    /// Fails if this process wants `sync`, and the node does not.
    pub(super) fn check_durability(&self) -> Result<()> {
        self.durability
            .check("the writes of this process are acknowledged before they are synced")
    }
}

/// Everything that tells one archive from another.
fn place(url: &str) -> String {
    let mut parts = vec![url.trim_end_matches('/').to_owned()];
    if !url.starts_with("file:") {
        parts.extend(ENDPOINT_VARIABLES.map(|name| std::env::var(name).unwrap_or_default()));
    }
    parts.join("\n")
}
