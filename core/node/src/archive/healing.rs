//! The archiver reads its segments again. It takes damaged ones out of the head, so that the passes upload their shards
//! anew. It does that only while the cluster can read all shards, and the history keeps the earlier head.

use std::sync::Arc;
use std::time::Duration;

use super::archiver::{Archiver, Duty, is_damage};
use super::head::HeadWriter;
use super::restore::CHUNK_BYTES;
use crate::life::marks;
use crate::notice;
use ringkeep_archive::{Head, Scrub};
use ringkeep_base::{Error, ErrorKind, Result};

/// The time for the passes before a healing, and the pause after one that has failed, in intervals.
const HEALING_INTERVALS: u32 = 12;

impl HeadWriter {
    /// Replaces a damaged or missing head, unless others have had the time to declare this member dead. Returns whether it
    /// did.
    pub(super) async fn heal_head(&self) -> bool {
        let age_max = Duration::from_millis(self.core.settings.archive_silence_ms / 2);
        let has_healed = matches!(self.archive.put_back_head(age_max).await, Ok(true));
        if has_healed {
            notice::warn(
                "the head of the archive was damaged or missing, so the cluster has written it again",
            );
        }
        has_healed
    }
}

impl Archiver {
    /// Scrubs once in each interval. Fails once the head has lost data.
    pub(super) async fn scrub(&self) -> Result<()> {
        let archive = &self.writer.archive;
        let period = Duration::from_millis(self.core.settings.tuning.archive_scrub_ms);
        let mut scrub = Scrub::default();
        let engine = self.core.engine.as_ref();
        if marks::has(engine, marks::ARCHIVE_DAMAGED) && !self.has_found_damage() {
            let text = "this member has found damage in it earlier, so it is being checked";
            self.note::<()>(Duty::Damage, &Err(Error::corrupt(text)));
        }
        loop {
            let scrubbed = archive.scrub(&mut scrub, period).await;
            if scrubbed.as_ref().is_err_and(is_damage) {
                self.note(Duty::Damage, &scrubbed);
            }
            self.note(Duty::Scrub, &scrubbed);
            if self.has_found_damage() {
                marks::set(engine, marks::ARCHIVE_DAMAGED);
                if self.heal().await.is_err() {
                    self.core
                        .env
                        .sleep(HEALING_INTERVALS * self.writer.interval())
                        .await;
                }
            }
            if !self.has_found_damage() {
                let _checked_again = marks::clear(engine, marks::ARCHIVE_DAMAGED).await;
            }
            if let Some(head) = archive.known_head() {
                self.check_reach(&head)?;
            }
            self.core.env.sleep(self.writer.interval()).await;
        }
    }

    /// Takes all damaged segments out of the head.
    async fn heal(&self) -> Result<()> {
        let seen = self.writer.read_or_create().await?;
        self.check_shards().await?;
        let damage = self.writer.archive.find_damage(&seen).await?;
        let Some(error) = damage.first() else {
            // An operator has put back a good copy.
            self.note(Duty::Damage, &Ok(()));
            return Ok(());
        };
        self.check_shards().await?;
        let remove = |head: &mut Head| {
            if head.restore.is_some() {
                return Err(cannot_heal());
            }
            damage.remove_from(head);
            Ok(())
        };
        self.writer.change(&remove).await?;
        notice::warn(&format!(
            "the cluster uploads a part of its archive again, and some earlier points in time stay damaged: {}",
            error.message()
        ));
        self.note(Duty::Damage, &Ok(()));
        Ok(())
    }

    /// The archive may have the only copy of a shard that the cluster cannot read.
    async fn check_shards(&self) -> Result<()> {
        // A pass reads no unchanged key, so it does not meet every bad sector.
        let (topology, mut reports) = self.core.agreement.survey().await?;
        reports.retain(|_, report| report.unreadable);
        let unreadable = reports.into_keys().collect();
        if !topology.without(&unreadable).lost_shards().is_empty() {
            return Err(cannot_heal());
        }
        if self
            .reads_all_shards(HEALING_INTERVALS * self.writer.interval())
            .await
        {
            return Ok(());
        }
        Err(cannot_heal())
    }

    /// Reads all keys of a head, and notes whether they are damaged. Other shards may need the segment that has stopped a
    /// load, and the member that has found the damage forgets it with the load.
    pub(super) async fn verify(&self, seen: &Arc<Head>) -> Result<()> {
        let mut reader = self.writer.archive.reader(seen, None, None);
        let read = async {
            while !reader.next(CHUNK_BYTES).await?.is_empty() {}
            Ok(())
        };
        match read.await {
            Ok(()) => self.note(Duty::Damage, &Ok(())),
            Err(error) if is_damage(&error) => {
                self.note::<()>(Duty::Damage, &Err(error));
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        let forget = |head: &mut Head| {
            if head.roster.verdict == seen.roster.verdict {
                head.is_suspect = false;
            }
            Ok(())
        };
        self.writer.change(&forget).await.map(drop)
    }
}

fn cannot_heal() -> Error {
    Error::new(ErrorKind::QuorumUnavailable, "some shards cannot be read")
}
