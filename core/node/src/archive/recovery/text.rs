//! The words of a plan, for the operator and the log: who is declared dead, and which buckets may lose writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::Plan;
use ringkeep_base::dates::rfc3339;
use ringkeep_ring::Kind;

impl Plan {
    /// Whether the archive has all that the dead had when they closed.
    fn is_uploaded(&self) -> bool {
        let Some(head) = &self.head else {
            return false;
        };
        let have_closed =
            !self.dead.is_empty() && self.dead.iter().all(|id| head.roster.has_closed(id));
        let is_sound = head.is_complete() && !self.is_damaged;
        have_closed && is_sound && self.absent.is_empty() && !self.has_lacking_owner
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.dead.is_empty() {
            f.write_str("nobody is declared dead")?;
        } else {
            write!(
                f,
                "declared dead: {}",
                Vec::from_iter(self.dead.iter().map(String::as_str)).join(", ")
            )?;
        }
        if self.era.is_some() {
            f.write_str(". The members that answer become the voters. Changes that they have missed are undone, such as a new \
                 bucket or a move of partitions, with their data")?;
        }
        let reach = if self.is_damaged { None } else { self.reach };
        let mut buckets = BTreeMap::new();
        for shard in &self.at_risk {
            *buckets.entry(shard.bucket).or_insert(0) += 1;
        }
        if !buckets.is_empty() && self.is_uploaded() {
            f.write_str(". The dead have closed and uploaded everything, so the following losses arise only if they have served \
                 again without the archive")?;
        }
        if self.is_damaged {
            f.write_str(". The archive is damaged")?;
        }
        if self.has_lacking_owner {
            f.write_str(". Remaining owners are damaged or have lost power")?;
        }
        if self.has_unreadable_member {
            f.write_str(". This plan relies on a member whose disk fails to read, and may lose what only that disk has: \
                mend that disk first if you can, and keep the directories of the dead")?;
        } else if buckets.is_empty() && self.era.is_none() {
            f.write_str(". No write is lost that a majority of its owners had")?;
        }
        if !buckets.is_empty() && !self.absent.is_empty() {
            f.write_str(". Further members do not answer, and count as lost here")?;
        }
        if !self.recovery.unheard.is_empty() {
            f.write_str(". The archive replaces the data of an owner that does not answer: start it first, if you can. \
                Otherwise it sets that data aside when it returns")?;
        }
        for (id, shards) in buckets {
            let bucket = &self.topology.buckets[&id];
            let since = match reach {
                Some(reach) if bucket.kind == Kind::Strong => {
                    format!("writes since {}", rfc3339(reach.strong_ms))
                }
                Some(reach) => format!("writes since {}", rfc3339(reach.eventual_ms)),
                None => "all writes that the remaining members lack, of any age,".to_owned(),
            };
            write!(
                f,
                ". The bucket {:?} may lose {since} in {shards} partitions",
                bucket.name
            )?;
        }
        if self.caches > 0 {
            write!(f, ". {} shards of caches start empty", self.caches)?;
        }
        match self.recovery.loading.as_ref().map(BTreeSet::len) {
            None | Some(0) => Ok(()),
            Some(shards) => write!(f, ". {shards} shards are loaded from the archive"),
        }
    }
}
