//! Tells the processes of a directory with which settings its node last ran. Only those of the process that runs the
//! node count, and a script may lack the variables of the application.

use std::fs;
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::settings::{Durability, Secret, Settings};

use crate::notice;

/// Besides its URL, these say where an archive of a scheme is. Of each list, the first variable that is set counts.
const ENDPOINT_VARIABLES: [(&str, &[&str]); 4] = [
    (
        "s3:",
        &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
    ),
    ("gs:", &["GOOGLE_BASE_URL"]),
    ("az:", &["AZURE_STORAGE_ACCOUNT_NAME"]),
    ("az:", &["AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"]),
];

/// One setting of a process. Its file exists if the last process of the node had that setting.
struct Mark {
    name: &'static str,
    path: PathBuf,
    /// Hashes of its values. The node suits this process if it uses any of them. Empty without the setting.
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

    /// Records that the node uses the first `count` values.
    fn write(&self, count: usize) {
        let used = self.hashes.iter().take(count).flatten().copied();
        let content = (!self.hashes.is_empty()).then(|| used.collect());
        // Other processes must not see a half-written file at each takeover.
        if self.stored() == content {
            return;
        }
        let _full_disk = match content {
            Some(content) => fs::write(&self.path, content),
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
        let stored = self.stored().unwrap_or_default();
        let is_used = |hash: &Vec<u8>| stored.chunks(SHA256_OUTPUT_LEN).any(|used| used == hash);
        if self.hashes.is_empty() || self.hashes.iter().any(is_used) {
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
            seeds: Mark::new(directory, "seeds", &settings.seeds),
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
        self.seeds.write(usize::MAX);
        // Only the first secret encrypts.
        for mark in self.of_archive().into_iter().chain([&self.durability]) {
            mark.write(1);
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

    /// Fails if this process has seeds, and the node has none of them.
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
    for (scheme, names) in ENDPOINT_VARIABLES {
        if url.starts_with(scheme) {
            let mut values = names.iter().flat_map(std::env::var);
            parts.extend(values.find(|value| !value.is_empty()));
        }
    }
    parts.join("\n")
}
