//! Keeps directories from old disk images away from the archive. Each member stores a **watermark**: a time that rises
//! while its cluster archives. The head records them, so a directory with a lower one is older than the archive.
//! A new member inherits the watermark of the members whose data it copies, because the head may never list it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::join_all;

use super::head::HeadWriter;
use super::requests::ask_member;
use crate::NodeCore;
use ringkeep_archive::Head;
use ringkeep_base::error::Detail;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result};
use ringkeep_ring::majority;
use ringkeep_storage::Batch;
use ringkeep_storage::key::meta_key;
use ringkeep_wire::control::{AskWatermark, Kind};

/// The longest wait for the own watermark. The last upload matters most when the disk fails.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);

/// Stands for any archive, in place of the time of its creation. A new member may not know that yet.
const ANY_ARCHIVE: u64 = 0;
/// The watermarks may rise by this many milliseconds before the head lists a new member.
const LISTING_MS: u64 = 30_000;

/// The watermarks of members for one archive.
#[derive(Default, Debug)]
pub(super) struct Watermarks {
    created_ms: u64,
    by_member: BTreeMap<NodeNumber, u64>,
}

impl Watermarks {
    /// `None` also if the archive was deleted and created again.
    pub(super) fn of(&self, head: &Head, member: NodeNumber) -> Option<u64> {
        if self.created_ms != head.created_ms {
            return None;
        }
        self.by_member.get(&member).copied()
    }
}

/// The entry with this node's watermark for the archive that was created at this time.
fn key(created_ms: u64) -> Bytes {
    meta_key(&format!("archive/watermark/{created_ms}"))
}

/// Whether a head has recorded a later watermark for a member.
fn is_old(head: &Head, id: &str, watermark_ms: u64) -> bool {
    let recorded = head.roster.member(id);
    recorded.is_some_and(|member| member.watermark_ms > watermark_ms)
}

pub(super) fn watermark(core: &NodeCore, created_ms: u64) -> Result<u64> {
    let stored = core.engine.get(&key(created_ms))?;
    Ok(stored.unwrap_or_default().try_get_u64().unwrap_or(0))
}

/// Returns the new watermark once a power failure cannot take it back.
pub(super) async fn raise_watermark(core: &NodeCore, created_ms: u64) -> Result<u64> {
    // Of two concurrent raises, the earlier one must not be stored last.
    let (raised_ms, lsn) = {
        let _exclusive = core.archive_status.watermarks.lock();
        let raised_ms = core.env.unix_ms().max(watermark(core, created_ms)?);
        let value = Bytes::copy_from_slice(&raised_ms.to_be_bytes());
        let mut batch = Batch::new();
        batch.put(key(ANY_ARCHIVE), value.clone());
        batch.put(key(created_ms), value);
        (raised_ms, core.engine.apply(batch)?)
    };
    core.engine.synced(lsn).await?;
    Ok(raised_ms)
}

impl HeadWriter {
    /// Checks that no newer copy of this node's directory has been a member of a head.
    pub(super) fn check_directory(&self, head: &Head) -> Result<()> {
        let identity = &self.core.identity;
        let writer = &head.writer;
        let is_other_process = writer.id == identity.id && writer.nonce != identity.nonce;
        let has_rival = is_other_process && writer.start >= identity.start;
        // A disk that fails must not stop the uploads.
        let watermark_ms = watermark(&self.core, head.created_ms).unwrap_or(u64::MAX);
        if has_rival || is_old(head, &identity.id, watermark_ms) || self.has_old_origin(head) {
            return Err(Error::invalid(format!(
                "it has data from a newer copy of the directory of {}: start that node on an empty directory",
                identity.id
            )));
        }
        Ok(())
    }

    /// Stores the latest watermark of the members, unless this node has one.
    pub(super) async fn inherit_watermark(&self) -> Result<()> {
        let core = &self.core;
        if watermark(core, ANY_ARCHIVE)? > 0 {
            return Ok(());
        }
        let members = Vec::from_iter(self.topology()?.members.keys().copied());
        let ask = AskWatermark {
            created_ms: ANY_ARCHIVE,
            raises: false,
        };
        let latest_ms = self.ask_watermarks(&members, ask).await.into_values().max();
        let _exclusive = core.archive_status.watermarks.lock();
        if let Some(latest_ms) = latest_ms
            && latest_ms > watermark(core, ANY_ARCHIVE)?
        {
            let mut batch = Batch::new();
            batch.put(
                key(ANY_ARCHIVE),
                Bytes::copy_from_slice(&latest_ms.to_be_bytes()),
            );
            core.engine.apply(batch)?;
        }
        Ok(())
    }

    /// Whether this node is a new member whose data comes from directories that are older than all those of a head.
    fn has_old_origin(&self, head: &Head) -> bool {
        let core = &self.core;
        let is_new = || {
            head.roster.member(&core.identity.id).is_none()
                && matches!(watermark(core, head.created_ms), Ok(0))
        };
        let recorded = head.roster.members.iter().map(|member| member.watermark_ms);
        let earliest_ms = recorded
            .filter(|recorded_ms| *recorded_ms > 0)
            .min()
            .unwrap_or(0);
        let is_older = |inherited_ms: u64| {
            inherited_ms > 0 && inherited_ms.saturating_add(LISTING_MS) < earliest_ms
        };
        is_new() && watermark(core, ANY_ARCHIVE).is_ok_and(is_older)
    }

    /// Checks that a majority of the voters has directories that are as new as a head.
    pub(super) async fn check_voters(&self, head: &Head) -> Result<()> {
        let topology = self.topology()?;
        let ask = AskWatermark {
            created_ms: head.created_ms,
            raises: false,
        };
        let watermarks = self.ask_watermarks(&topology.voters, ask).await;
        let mut old_ids = Vec::new();
        let mut current = 0;
        let mut new_members = 0;
        for (voter, watermark_ms) in &watermarks {
            let Some(member) = topology.members.get(voter) else {
                continue;
            };
            let is_listed = head.roster.member(&member.id).is_some();
            let was_removed = !is_listed && head.roster.epoch > topology.epoch;
            if was_removed || is_old(head, &member.id, *watermark_ms) {
                old_ids.push(member.id.as_str());
            } else if is_listed {
                current += 1;
            } else {
                new_members += 1;
            }
        }
        if self.has_old_origin(head) {
            old_ids.push(&self.core.identity.id);
        }
        // New members may have copied the data of an old directory.
        if old_ids.is_empty() {
            current += new_members;
        }
        if current >= majority(topology.voters.len()) {
            return Ok(());
        }
        // The dead of an unfinished recovery may still answer.
        old_ids.retain(|id| head.restore.is_none() || head.roster.verdict_on(id).is_none());
        if old_ids.is_empty() {
            let text = "no majority of the voters has answered: check the members with \"ringkeep status\"";
            return Err(Error::new(ErrorKind::QuorumUnavailable, text));
        }
        let text = format!(
            "it has data from newer copies of the directories of {}: give the cluster another prefix. To continue \
            with the archived data, stop all nodes, and start them on empty directories",
            old_ids.join(" and ")
        );
        Err(Error::invalid(text).with_detail(Detail::OldDirectory))
    }

    /// The members of a head that answer, and whose directories are as new as that head.
    pub(super) async fn current_members(&self, head: &Head) -> Result<BTreeSet<NodeNumber>> {
        let topology = self.topology()?;
        let members = Vec::from_iter(topology.members.keys().copied());
        let ask = AskWatermark {
            created_ms: head.created_ms,
            raises: false,
        };
        let mut watermarks = self.ask_watermarks(&members, ask).await;
        watermarks.retain(|node, watermark_ms| {
            let id = &topology.members[node].id;
            head.roster.member(id).is_some() && !is_old(head, id, *watermark_ms)
        });
        Ok(watermarks.into_keys().collect())
    }

    /// Raises the watermarks of all members. The next write of the head records them.
    pub(super) async fn raise_watermarks(&self, head: &Head) -> Result<()> {
        let members = Vec::from_iter(self.topology()?.members.keys().copied());
        let ask = AskWatermark {
            created_ms: head.created_ms,
            raises: true,
        };
        let raised = self.ask_watermarks(&members, ask).await;
        *self.core.archive_status.watermarks.lock() = Watermarks {
            created_ms: head.created_ms,
            by_member: raised,
        };
        Ok(())
    }

    /// Raises the watermark of this member, if its disk allows that.
    pub(super) async fn raise_own_watermark(&self, head: &Head) {
        let core = &self.core;
        let limit = core.env.deadline(SYNC_TIMEOUT);
        if let Ok(Ok(raised_ms)) = limit.limit(raise_watermark(core, head.created_ms)).await
            && let Some(me) = core.topology.number()
        {
            *core.archive_status.watermarks.lock() = Watermarks {
                created_ms: head.created_ms,
                by_member: BTreeMap::from([(me, raised_ms)]),
            };
        }
    }

    /// Returns the watermarks of those members that answer.
    async fn ask_watermarks(
        &self,
        members: &[NodeNumber],
        request: AskWatermark,
    ) -> BTreeMap<NodeNumber, u64> {
        let core = &self.core;
        let timeout = Duration::from_millis(core.settings.timeouts.peer_ms);
        let deadline = core.env.deadline(timeout);
        let mut asked = members.to_vec();
        asked.retain(|node| !core.peers.is_down(*node));
        let ask = |node: &NodeNumber| {
            let request = Kind::AskWatermark(request.clone());
            deadline.limit(ask_member(core, *node, request, deadline))
        };
        let replies = join_all(asked.iter().map(ask)).await;
        let mut watermarks = BTreeMap::new();
        for (node, reply) in asked.into_iter().zip(replies) {
            if let Ok(Ok(Kind::Watermark(watermark))) = reply {
                watermarks.insert(node, watermark.unix_ms);
            }
        }
        watermarks
    }
}
