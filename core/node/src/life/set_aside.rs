//! Saves the writes of a member that its cluster may lack, so that its directory can do without them. They go beside
//! the archive, or else into the data directory. `ringkeep cluster restore` loads them from both places.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::notice;
use crate::topology::NodeTopology;
use ringkeep_archive::{
    Archive, Change, Content, Head, Mark, Objects, RunWriter, open_objects, set_aside_url,
};
use ringkeep_base::dates::rfc3339;
use ringkeep_base::ids::{Epoch, Time};
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Env, Error, ErrorKind, Result, Settings};
use ringkeep_causality::encoding;
use ringkeep_eventual::replica::StoredCopies;
use ringkeep_life::{Proof, Unsaved};
use ringkeep_platform::files;
use ringkeep_ring::shard::{Position, ShardId};
use ringkeep_ring::{BucketSettings, Kind, Topology};
use ringkeep_storage::Engine;
use ringkeep_strong::ShardSnapshot;

/// The folder in the data directory.
const FOLDER: &str = "unsaved";

/// The writes to save.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Selection {
    /// Those of a member that has ended.
    Since(Unsaved),
    /// Whole shards of a member that goes on.
    Shards(BTreeSet<ShardId>),
}

impl Selection {
    /// The time of the first write to a shard that the cluster may lack, in Unix milliseconds.
    fn since_ms(&self, shard: ShardId, kind: Kind) -> Option<u64> {
        match (self, kind) {
            (Self::Since(unsaved), Kind::Strong) => unsaved.strong_since_ms,
            (Self::Since(unsaved), Kind::Eventual) => unsaved.eventual_since_ms,
            (Self::Shards(shards), _) => shards.contains(&shard).then_some(0),
        }
    }
}

/// The places to which a node sets writes aside.
#[derive(Debug)]
pub(crate) struct SetAside {
    env: Env,
    settings: Settings,
    archive: Option<Arc<Archive>>,
    folder: PathBuf,
    /// Takes the place of the folder in the simulation.
    objects: Option<Arc<dyn Objects>>,
    /// The names of the writes in the folder.
    kept: Mutex<Vec<String>>,
    /// A node that closes may ask while its driver does.
    last: tokio::sync::Mutex<Option<Attempt>>,
}

/// The attempts to save one state of a directory.
#[derive(Debug)]
struct Attempt {
    member: String,
    epoch: Epoch,
    selection: Selection,
    /// The name of the place. It has the time, because a member can set writes aside more than once.
    name: String,
    outcome: Result<(), String>,
}

/// The shards with writes that the cluster may lack. Each is saved as a whole, because queues and collections consist
/// of several records.
#[derive(Default)]
struct Finding {
    shards: BTreeMap<ShardId, Kind>,
    /// The number of keys that were written in the time in question.
    keys: u64,
    /// The times of the first and the last of these writes.
    times: Option<(Time, Time)>,
}

/// A record, with the time of its last write.
struct Stored {
    key: Bytes,
    content: Content,
    written: Time,
}

/// Reads one shard of a directory, page by page.
enum Pages<'a> {
    Strong(ShardSnapshot),
    Eventual {
        copies: &'a StoredCopies<'a>,
        shard: ShardId,
        after: Option<Bytes>,
    },
}

/// The stored data of a member.
struct Directory<'a> {
    engine: &'a dyn Engine,
    copies: StoredCopies<'a>,
    topology: &'a Topology,
}

impl SetAside {
    pub(crate) fn new(
        env: &Env,
        settings: &Settings,
        archive: Option<Arc<Archive>>,
        objects: Option<Arc<dyn Objects>>,
    ) -> Arc<Self> {
        let folder = match &settings.path {
            Some(path) => path.join(FOLDER),
            None => std::env::temp_dir().join(format!("ringkeep-{FOLDER}-{}", std::process::id())),
        };
        Arc::new(Self {
            env: env.clone(),
            settings: settings.clone(),
            archive,
            folder: std::path::absolute(&folder).unwrap_or(folder),
            objects,
            kept: Mutex::default(),
            last: tokio::sync::Mutex::default(),
        })
    }

    /// Saves and logs the writes of a directory that the cluster may lack.
    ///
    /// # Errors
    /// If the directory cannot be read, or no place takes the writes.
    pub(crate) async fn save(
        &self,
        engine: &dyn Engine,
        member: &str,
        unsaved: Unsaved,
    ) -> Result<Proof> {
        self.save_selection(engine, member, Selection::Since(unsaved))
            .await
    }

    /// Like `save`, for whole shards of a member that goes on. It goes on if the caller gives up.
    pub(crate) async fn save_shards(
        self: &Arc<Self>,
        engine: &Arc<dyn Engine>,
        member: String,
        shards: BTreeSet<ShardId>,
    ) -> Result<()> {
        let set_aside = Arc::clone(self);
        let engine = Arc::clone(engine);
        let (sender, saved) = tokio::sync::oneshot::channel();
        self.env.spawn(async move {
            let saving =
                set_aside.save_selection(engine.as_ref(), &member, Selection::Shards(shards));
            let _heard = sender.send(saving.await);
        });
        let closed = |_| Error::new(ErrorKind::Closed, "the store was closed");
        saved.await.map_err(closed)?.map(drop)
    }

    /// Logs each new failure.
    async fn save_selection(
        &self,
        engine: &dyn Engine,
        member: &str,
        selection: Selection,
    ) -> Result<Proof> {
        let mut last = self.last.lock().await;
        let capabilities = crate::features::capabilities(&self.env);
        let topology = NodeTopology::stored(engine, capabilities).transpose();
        let Some(topology) = topology else {
            return Ok(Proof::NeverServed);
        };
        let epoch = topology
            .as_ref()
            .map(|known| known.epoch)
            .unwrap_or_default();
        last.take_if(|attempt| {
            attempt.member != member || attempt.epoch != epoch || attempt.selection != selection
        });
        let attempt = last.get_or_insert_with(|| Attempt {
            member: member.to_owned(),
            epoch,
            selection,
            name: format!("{member}-{}", self.env.unix_ms()),
            outcome: Err(String::new()),
        });
        if attempt.outcome.is_ok() {
            return Ok(Proof::SetAside);
        }
        let saved = async { self.save_once(engine, &topology?, attempt).await }.await;
        let outcome = saved.clone().map_err(|error| error.message().to_owned());
        if let Err(reason) = &outcome
            && attempt.outcome != outcome
        {
            notice::error(&format!(
                "this node cannot set aside writes that the cluster may lack: {reason}. It takes no part in the \
                 cluster until it has. Keep its directory: if that is damaged, start the node on another one"
            ));
        }
        attempt.outcome = outcome;
        saved.map(|()| Proof::SetAside)
    }

    async fn save_once(
        &self,
        engine: &dyn Engine,
        topology: &Topology,
        attempt: &Attempt,
    ) -> Result<()> {
        let directory = Directory {
            engine,
            copies: StoredCopies::load(engine, topology.partitions)?,
            topology,
        };
        let finding = self.find(&directory, &attempt.selection).await?;
        if finding.shards.is_empty() {
            return Ok(());
        }
        let Attempt { member, name, .. } = attempt;
        let url = self.write_somewhere(&directory, &finding, name).await?;
        notice::error(&format!(
            "{member} has set aside {}, because the cluster may lack them. To load a bucket of them beside its present data, run: \
             ringkeep cluster restore '{}' --bucket NAME --into OTHER",
            finding.describe(topology),
            set_aside_url(&url, name)
        ));
        Ok(())
    }

    /// Whether an earlier process may have left writes in the folder.
    pub(crate) fn may_have_inherited(&self) -> bool {
        self.objects.is_some() || self.settings.path.is_some() && self.folder.exists()
    }

    /// Looks for writes in the folder, and moves them beside the archive. Returns whether some remain.
    ///
    /// # Errors
    /// If the folder cannot be read, or the archive cannot be written.
    pub(crate) async fn upload_kept(&self) -> Result<bool> {
        let local = self.local()?;
        let names = local.list_set_aside().await?;
        self.kept.lock().clone_from(&names);
        let (Some(archive), Some(url)) = (&self.archive, &self.settings.archive) else {
            return Ok(!names.is_empty());
        };
        for name in &names {
            check_place(archive).await?;
            local.move_set_aside(name, archive).await?;
            self.kept.lock().retain(|kept| kept != name);
            let url = set_aside_url(url, name);
            notice::warn(&format!("writes that were set aside have moved to {url}"));
        }
        Ok(false)
    }

    /// Names the writes in the folder, for the status.
    pub(crate) fn note(&self) -> Option<String> {
        let kept = self.kept.lock();
        let url = set_aside_url(&self.local_url(), kept.first()?);
        let others = match kept.len() - 1 {
            0 => String::new(),
            count => format!(", and likewise the {count} other folders beside that one"),
        };
        Some(format!(
            "it has set aside writes that the cluster may lack. Load them on its machine with \
             \"ringkeep cluster restore {url} --bucket NAME --into OTHER\"{others}. Then delete {}",
            self.folder.display()
        ))
    }

    async fn find(&self, directory: &Directory<'_>, selection: &Selection) -> Result<Finding> {
        let mut finding = Finding::default();
        let is_kept =
            |bucket: &&BucketSettings| bucket.max_bytes.is_none() || self.settings.archive_caches;
        for bucket in directory.topology.buckets.values().filter(is_kept) {
            for partition in directory.topology.partitions_with(bucket.id, b"") {
                let shard = ShardId {
                    partition,
                    bucket: bucket.id,
                };
                let Some(since_ms) = selection.since_ms(shard, bucket.kind) else {
                    continue;
                };
                // The clock that dated a write may have been behind.
                let earliest_ms = since_ms.saturating_sub(self.settings.tuning.clock_skew_ms);
                let doubtful = Time::from_unix_ms(earliest_ms)..Time::from_unix_ms(since_ms);
                finding
                    .examine(directory, shard, bucket.kind, &doubtful)
                    .await?;
            }
        }
        // After a recovery, versions are ahead of the clocks.
        let now = Time::from_unix_ms(self.env.unix_ms());
        finding.times = finding
            .times
            .map(|(first, last)| (first.min(now), last.min(now)));
        Ok(finding)
    }

    /// Returns the URL of the place that has taken the writes.
    async fn write_somewhere(
        &self,
        directory: &Directory<'_>,
        finding: &Finding,
        name: &str,
    ) -> Result<String> {
        if let (Some(archive), Some(url)) = (&self.archive, &self.settings.archive)
            && self.write(archive, directory, finding, name).await.is_ok()
        {
            return Ok(url.clone());
        }
        if self.objects.is_none() {
            files::create_private_directory(&self.folder)
                .map_err(|error| Error::io(self.folder.display(), error))?;
        }
        self.write(&*self.local()?, directory, finding, name)
            .await?;
        self.kept.lock().push(name.to_owned());
        Ok(self.local_url())
    }

    async fn write(
        &self,
        place: &Archive,
        directory: &Directory<'_>,
        finding: &Finding,
        name: &str,
    ) -> Result<()> {
        check_place(place).await?;
        let topology = directory.topology;
        let archive = place.set_aside_by(name);
        let head = Head {
            version: topology.version,
            created_ms: self.env.unix_ms(),
            origin: topology.origin,
            generation: topology.generation,
            partitions: topology.partitions,
            next_bucket: topology.next_bucket,
            uses_redis: topology.uses_redis,
            is_partial: true,
            ..Head::default()
        };
        let mut run = archive.writer(&*archive.create(head).await?);
        for (shard, kind) in &finding.shards {
            directory.copy(*shard, *kind, &mut run).await?;
        }
        let run = run.finish().await?;
        let now_ms = Some(self.env.unix_ms());
        let complete = |head: &mut Head| {
            head.buckets = topology.archived_buckets();
            head.buckets
                .retain(|bucket| finding.shards.keys().any(|shard| shard.bucket == bucket.id));
            for (shard, kind) in &finding.shards {
                let mark = match kind {
                    Kind::Strong => Mark::Position(Position::default()),
                    Kind::Eventual => Mark::Roots(Vec::new()),
                };
                head.marks.insert(*shard, mark);
            }
            if let Some(run) = &run {
                head.append(run);
            }
            head.strong_ms = now_ms;
            head.eventual_ms = now_ms;
            Ok(())
        };
        archive.change(&complete).await?;
        place.finish_set_aside(name).await
    }

    /// Opens the folder. An operator may have deleted it since the last time.
    fn local(&self) -> Result<Arc<Archive>> {
        let objects = match &self.objects {
            Some(objects) => Arc::clone(objects),
            None => open_objects(&self.local_url(), &self.env)?,
        };
        let secret = self.settings.secret_of_archive();
        Ok(Archive::new(
            self.env.clone(),
            objects,
            secret,
            self.settings.memory().page,
        ))
    }

    fn local_url(&self) -> String {
        let mut url = "file:///".to_owned();
        for character in self
            .folder
            .to_string_lossy()
            .trim_start_matches('/')
            .chars()
        {
            match character {
                '%' | '?' | '#' | '\'' | ' ' => url += &format!("%{:02X}", u32::from(character)),
                std::path::MAIN_SEPARATOR => url.push('/'),
                _ => url.push(character),
            }
        }
        url
    }
}

impl Finding {
    /// Adds a shard if it was written in or after a time. Only the later writes are counted.
    async fn examine(
        &mut self,
        directory: &Directory<'_>,
        shard: ShardId,
        kind: Kind,
        doubtful: &Range<Time>,
    ) -> Result<()> {
        let since = doubtful.start;
        let Some(mut pages) = directory.pages(shard, kind, since)? else {
            return Ok(());
        };
        if kind == Kind::Strong {
            // Its log has a later write, which may be a delete.
            self.shards.insert(shard, kind);
        }
        while let Some(page) = pages.next().await? {
            for Stored { written, .. } in page.iter().filter(|stored| stored.written > since) {
                self.shards.insert(shard, kind);
                if !doubtful.contains(written) {
                    let (first, last) = self.times.unwrap_or((*written, *written));
                    // A version may be later than its write, but the write is not earlier than the archive's reach.
                    let earliest = if doubtful.end == Time(0) {
                        *written
                    } else {
                        doubtful.end
                    };
                    self.times = Some((first.min(earliest), last.max(*written)));
                    self.keys += 1;
                }
            }
        }
        Ok(())
    }

    fn describe(&self, topology: &Topology) -> String {
        let buckets = self
            .shards
            .keys()
            .filter_map(|shard| topology.buckets.get(&shard.bucket));
        let names: BTreeSet<_> = buckets.map(|bucket| format!("{:?}", bucket.name)).collect();
        let names = Vec::from_iter(names).join(", ");
        match self.times {
            Some((first, last)) => format!(
                "its writes to at most {} keys in the buckets {names}, between {} and {}",
                self.keys,
                rfc3339(first.unix_ms()),
                rfc3339(last.unix_ms())
            ),
            None => format!("its last changes in the buckets {names}"),
        }
    }
}

impl Directory<'_> {
    /// `None` if the shard has certainly not changed after `since`.
    fn pages(&self, shard: ShardId, kind: Kind, since: Time) -> Result<Option<Pages<'_>>> {
        Ok(match kind {
            Kind::Strong => ShardSnapshot::of_stored(shard, since, self.engine)?.map(Pages::Strong),
            Kind::Eventual => Some(Pages::Eventual {
                copies: &self.copies,
                shard,
                after: None,
            }),
        })
    }

    async fn copy(&self, shard: ShardId, kind: Kind, run: &mut RunWriter) -> Result<()> {
        let Some(mut pages) = self.pages(shard, kind, Time(0))? else {
            return Ok(());
        };
        let replaces_shard = true;
        run.begin_shard(shard, replaces_shard);
        while let Some(page) = pages.next().await? {
            for Stored { key, content, .. } in page {
                run.add(&key, Change::Put(content)).await?;
            }
        }
        Ok(())
    }
}

impl Pages<'_> {
    /// `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<Stored>>> {
        tokio::task::yield_now().await;
        let mut page = Vec::new();
        match self {
            Self::Strong(snapshot) => {
                for (key, found) in snapshot.next_page()?.items {
                    page.extend(found.map(|found| Stored {
                        key,
                        written: found.version,
                        content: Content::Value {
                            bytes: found.value,
                            expires: found.expires,
                        },
                    }));
                }
            }
            Self::Eventual {
                copies,
                shard,
                after,
            } => {
                for item in copies.page(*shard, after.as_ref())?.items {
                    *after = Some(item.key.clone());
                    let Some(record) = item.record else {
                        continue;
                    };
                    let siblings = encoding::decode(&record)?.siblings;
                    let written = siblings.iter().map(|sibling| sibling.dot.time).max();
                    page.push(Stored {
                        key: item.key,
                        written: written.unwrap_or_default(),
                        content: Content::Record(record),
                    });
                }
            }
        }
        Ok((!page.is_empty()).then_some(page))
    }
}

/// Writes that are set aside must not end up in a bare mount point. A trusted place takes them even if its head is damaged.
async fn check_place(archive: &Archive) -> Result<()> {
    if archive.is_place_trusted() {
        return Ok(());
    }
    archive.check_place().await
}
