//! Goes on without dead members: after a claim, or at an operator's word. With an archive, the verdict is first one
//! compare-and-swap of the head. It names the dead and the shards to load. Any survivor can finish it, with a new plan.

mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::head::HeadWriter;
use super::restore::{CHUNK_BYTES, Check, overtaken};
use super::strong;
use super::verdict::{
    awaits_era, condemned, given_up, is_pending, is_verdict_pending, lacks_era, new_loads,
    overtaken_loads,
};
use crate::NodeCore;
use crate::administration::version_floor;
use crate::notice;
use ringkeep_archive::{Head, Mark, Restore};
use ringkeep_base::ids::Time;
use ringkeep_base::{Error, ErrorKind, NodeNumber, Result, planted};
use ringkeep_life::{Life, Reach, Waits};
use ringkeep_membership::chain::TopologyChange;
use ringkeep_peers::{TopologySource, no_cluster};
use ringkeep_ring::moves::Reports;
use ringkeep_ring::preference::Nodes;
use ringkeep_ring::shard::ShardId;
use ringkeep_ring::{Recovery, Topology};

/// The steps of a recovery, before any is taken. It displays itself for the operator and the log.
#[derive(Debug)]
pub(crate) struct Plan {
    topology: Arc<Topology>,
    recovery: Recovery,
    /// The first topology of a new era, if the voters have no majority.
    era: Option<Topology>,
    /// The lost shards, and the ones that may lack writes if the absent members never return.
    at_risk: BTreeSet<ShardId>,
    /// The number of shards of caches that start empty.
    caches: usize,
    /// Whether one of the remaining owners of the lost shards may lack data.
    has_lacking_owner: bool,
    /// Whether the disk of a remaining member fails to read. The plan still counts its copies.
    has_unreadable_member: bool,
    /// The head, if the cluster has an archive.
    head: Option<Arc<Head>>,
    /// How far the archive reaches, if it is complete.
    reach: Option<Reach>,
    /// Whether the archive is known to be damaged.
    is_damaged: bool,
    /// The other members that do not answer, and stay members.
    absent: BTreeSet<NodeNumber>,
    /// The ids of the dead.
    dead: BTreeSet<String>,
}

/// Gives stranded shards their waiver. Their removed owners never return, so there is nothing to wait for.
pub(crate) async fn waive_stranded(core: &Arc<NodeCore>) -> Result<()> {
    let _turn = core.agreement.rebuilding.lock().await;
    if !core.topology.trusts_waivers() {
        revoke_waivers(core).await?;
    }
    let (topology, reports) = core.agreement.survey().await?;
    let mut stranded = BTreeMap::new();
    for partition in topology.partition_ids() {
        stranded.extend(topology.waivers().stranded_in(partition, &reports));
    }
    if stranded.is_empty() {
        return Ok(());
    }
    let head = own_head(core).await?;
    if head
        .as_ref()
        .is_some_and(|head| is_verdict_pending(core, head))
    {
        return Ok(());
    }
    let waived = BTreeSet::from_iter(stranded.keys().copied());
    stranded.retain(|shard, _| topology.buckets[&shard.bucket].max_bytes.is_none());
    let caches = waived.len() - stranded.len();
    let recovery = Recovery {
        lost: stranded,
        waived,
        base: topology.epoch,
        ..Recovery::default()
    };
    let mut plan = Plan::with_shards(core, topology, &reports, head, recovery).await?;
    plan.caches = caches;
    plan.has_lacking_owner = true;
    plan.check_heard()?;
    plan.skip_damaged_archive(core).await?;
    plan.force(core).await
}

/// Ends the waivers of this member's shards. They may rest on data that it has lost since.
async fn revoke_waivers(core: &NodeCore) -> Result<()> {
    let serving = core.serving()?;
    let damages = serving.damages_marked.load(Ordering::Acquire);
    let (topology, _reports) = core.agreement.survey().await?;
    let mut shards = topology.shards_of(serving.number);
    shards.retain(|shard| topology.waivers().has_removed_owner(*shard));
    planted!(WaiversOutliveDamage => shards.clear());
    if !shards.is_empty() {
        let deadline = core.env.deadline(core.settings.timeout());
        core.agreement
            .propose(&TopologyChange::Revoke(topology.epoch, shards), deadline)
            .await?;
    }
    *core.topology.standing.damages_declared.lock() = Some(damages);
    Ok(())
}

impl HeadWriter {
    /// Declares the members dead that do not answer, if the claim has given each its time.
    pub(crate) async fn recover(&self, needed: &Waits) -> Result<()> {
        let _turn = self.core.agreement.rebuilding.lock().await;
        let known = self.archive.known_head();
        let mut is_stand_in = false;
        if let Some(head) = known.filter(|head| self.core.topology.is_behind(head.roster.epoch)) {
            if !awaits_era(&*self.topology()?, &head)? {
                // The claim and the loss are then judged again.
                return self.catch_up_with(&head).await;
            }
            let author = head.restore.as_ref().map(|restore| &restore.loader.id);
            is_stand_in = author != Some(&self.core.identity.id);
        }
        if is_stand_in && !self.core.life.look(Life::has_loader_stopped) {
            return Err(overtaken("another recovery is under way"));
        }
        // The previous attempt may have ended since this one was ordered. That needs no operator.
        let if_needless = |_| overtaken("the members have changed meanwhile");
        let plan = Plan::of_recovery(&self.core, if_needless).await?;
        let Some(head) = &plan.head else {
            return Err(overtaken("it is no longer this cluster's"));
        };
        // An operator's word is not kept for later: the cluster may have served since.
        if !plan.absent.is_empty() {
            return Err(overtaken(
                "a recovery is unfinished, and members do not answer: start them, or run \"ringkeep cluster recover\"",
            ));
        }
        let decided = given_up(&plan.topology, head)?;
        let mut waits = Waits::new();
        for node in &plan.recovery.dead {
            let id = &plan.topology.members[node].id;
            let time = needed
                .get(id)
                .copied()
                .or(decided.contains(node).then_some(Duration::ZERO));
            waits.insert(
                id.clone(),
                time.ok_or_else(|| overtaken("further members are missing"))?,
            );
        }
        if plan.era.is_none() && plan.recovery.lost.is_empty() {
            return Err(overtaken("the members have changed meanwhile"));
        }
        plan.check_heard()?;
        plan.carry_out(&self.core, &waits, Check::Segments).await
    }

    /// Changes the topology as the verdict in the head says. It plans again, because the owners may have changed since.
    pub(crate) async fn apply_verdict(&self) -> Result<()> {
        let head = self.read_or_create().await?;
        self.check_own(&head)?;
        let Some(restore) = head.restore.clone() else {
            // Other members have finished the recovery.
            return self.catch_up_with(&head).await;
        };
        let (topology, reports) = self.core.agreement.survey().await?;
        if lacks_era(&topology, &head) {
            // The old era may have served and moved data since. Survivors that do not answer need a claim.
            return self.recover(&Waits::new()).await;
        }
        if !overtaken_loads(&topology, &head).is_empty() {
            return self.without_abandoned_load(head).await.map(drop);
        }
        if !is_pending(&topology, &head) {
            return Ok(());
        }
        let dead = condemned(&topology, &head);
        let mut waived = new_loads(&topology, &head);
        waived.retain(|shard| topology.waivers().may_be_stranded(*shard, &reports));
        let mut plan = Plan::new(&self.core, topology, &reports, Some(head), dead).await?;
        if plan.recovery.loading.as_ref() == Some(&restore.shards) {
            // The head needs no change then.
            plan.recovery.floor = restore.floor;
        }
        plan.at_risk.extend(&waived);
        plan.recovery.waived = waived;
        plan.check_heard()?;
        plan.force(&self.core).await
    }

    /// The lost shards that need the archive, and those of an unfinished load. Each has its owners that did not answer.
    async fn shards_to_load(
        &self,
        topology: &Topology,
        reports: &Reports,
        head: &Head,
        lost: &BTreeMap<ShardId, Nodes>,
    ) -> Result<BTreeMap<ShardId, Nodes>> {
        let mut shards = BTreeMap::new();
        let mut doubtful = lost.clone();
        for &shard in head.restore.iter().flat_map(|restore| &restore.shards) {
            if topology.loads().is_loading(shard) {
                shards.insert(shard, Nodes::default());
            } else if topology.waivers().may_be_stranded(shard, reports) {
                doubtful.entry(shard).or_insert_with(|| {
                    topology
                        .waivers()
                        .remaining_owners(shard.partition, &topology.buckets[&shard.bucket])
                });
            }
        }
        for (shard, unheard) in strong::behind_archive(self, head, &doubtful).await? {
            shards.entry(shard).or_insert(unheard);
        }
        for (shard, owners) in doubtful {
            if owners.is_empty() || matches!(head.marks.get(&shard), Some(Mark::Roots(_))) {
                shards.insert(shard, Nodes::default());
            }
        }
        Ok(shards)
    }

    /// Reads these shards once.
    async fn check_shards(&self, head: &Head, shards: &BTreeSet<ShardId>) -> Result<()> {
        let mut head = head.clone();
        head.marks.retain(|shard, _| shards.contains(shard));
        let mut reader = self.archive.reader(&Arc::new(head), None, None);
        while !reader.next(CHUNK_BYTES).await?.is_empty() {
            self.core.archive_status.show(format!(
                "{:.0} % of it are checked",
                100.0 * reader.progress()
            ));
        }
        Ok(())
    }
}

impl Plan {
    /// Plans the recovery that an operator orders. No claim has shown that the other members did not go on.
    ///
    /// # Errors
    /// Those of `of_recovery`.
    pub(crate) async fn of_operator(core: &Arc<NodeCore>) -> Result<Self> {
        let mut plan = Self::of_recovery(core, |reason| reason).await?;
        if let Some(era) = &mut plan.era {
            era.note_operator();
            plan.caches = era.emptying.len();
        }
        Ok(plan)
    }

    /// Plans to go on with the members that answer. Those with kept disks stay members, but lose their votes.
    ///
    /// # Errors
    /// If there is nothing to do, what `if_needless` makes of the reason. Also errors of the archive.
    async fn of_recovery(core: &Arc<NodeCore>, if_needless: fn(Error) -> Error) -> Result<Self> {
        let me = core.topology.number().ok_or_else(no_cluster)?;
        let head = own_head(core).await?;
        let (topology, reports) = core.agreement.survey().await?;
        let mut reached = BTreeSet::from_iter(reports.keys().copied());
        let mut dead = BTreeSet::new();
        let mut above = topology.epoch;
        if let Some(head) = &head {
            dead = given_up(&topology, head)?;
            above = above.max(head.roster.epoch);
        }
        reached.retain(|node| !dead.contains(node));
        let mut absent = BTreeSet::new();
        for member in topology.members.values() {
            if !reached.contains(&member.number) && !topology.is_removed(member.number) {
                absent.insert(member.number);
                dead.extend(member.ephemeral.then_some(member.number));
            }
        }
        let needs_era =
            topology.membership().lacks_voters(&absent) || above.era > topology.epoch.era;
        if !needs_era && dead.is_empty() {
            // This fails with the reason why there is nothing to recover.
            topology
                .eras()
                .with_era(me, &reached)
                .map_err(if_needless)?;
        }
        let mut plan = Self::new(core, topology, &reports, head, dead).await?;
        plan.absent = &absent - &plan.recovery.dead;
        if needs_era {
            plan.era = Some(plan.topology.eras().with_era_after(
                &plan.recovery,
                me,
                &reached,
                above,
            )?);
        }
        Ok(plan)
    }

    /// Plans to remove one member.
    ///
    /// # Errors
    /// `InvalidArgument` if it cannot be removed, and errors of the archive.
    pub(crate) async fn of_removal(core: &Arc<NodeCore>, id: &str) -> Result<Self> {
        let (topology, reports) = core.agreement.survey().await?;
        TopologyChange::Remove(id.to_owned()).check_new(&topology)?;
        topology.next().with_removal(id)?;
        let mut dead = BTreeSet::from_iter(topology.member_with_id(id).map(|member| member.number));
        if topology
            .without(&dead)
            .given(&reports)
            .lost_shards()
            .is_empty()
        {
            return Self::new(core, topology, &reports, None, dead).await;
        }
        let head = own_head(core).await?;
        // The head may have brought a newer topology.
        let topology = core.topology.current().ok_or_else(no_cluster)?;
        if let Some(head) = &head {
            if lacks_era(&topology, head) {
                return Err(overtaken(
                    "a recovery is unfinished: run \"ringkeep cluster recover\" first",
                ));
            }
            // After the verdict, the member is out, so the voters must be able to follow.
            let absent = topology
                .voters
                .iter()
                .copied()
                .filter(|voter| !reports.contains_key(voter));
            if topology.membership().lacks_voters(&absent.collect()) {
                return Err(overtaken(
                    "no majority of the voters can be reached: run \"ringkeep cluster recover\" first",
                ));
            }
            dead.extend(condemned(&topology, head));
        }
        Self::new(core, topology, &reports, head, dead).await
    }

    async fn new(
        core: &Arc<NodeCore>,
        topology: Arc<Topology>,
        reports: &Reports,
        head: Option<Arc<Head>>,
        dead: BTreeSet<NodeNumber>,
    ) -> Result<Self> {
        let lost = topology.without(&dead).given(reports).lost_shards();
        let absent = &core.topology.missed_members(&topology) - &dead;
        let mut at_risk = BTreeMap::new();
        if !dead.is_empty() {
            at_risk = topology
                .without(&(&dead | &absent))
                .given(reports)
                .lost_shards();
        }
        let caches = topology
            .without(&dead)
            .given(reports)
            .lost_cache_shards()
            .len();
        let has_lacking_owner = lost.iter().any(|(shard, owners)| {
            let kind = topology.buckets[&shard.bucket].kind;
            let mut answers = owners.iter().filter_map(|owner| reports.get(owner));
            answers.any(|report| report.lacks(shard.partition, kind))
        });
        let recovery = Recovery {
            dead,
            lost,
            base: topology.epoch,
            ..Recovery::default()
        };
        Ok(Self {
            at_risk: at_risk.into_keys().collect(),
            caches,
            has_lacking_owner,
            absent,
            ..Self::with_shards(core, topology, reports, head, recovery).await?
        })
    }

    /// Completes a recovery with what the archive has of the lost shards.
    async fn with_shards(
        core: &Arc<NodeCore>,
        topology: Arc<Topology>,
        reports: &Reports,
        head: Option<Arc<Head>>,
        mut recovery: Recovery,
    ) -> Result<Self> {
        let members = recovery
            .dead
            .iter()
            .filter_map(|node| topology.members.get(node));
        let ids = members.map(|member| member.id.clone()).collect();

        if let (Some(writer), Some(head)) = (HeadWriter::of(core), &head) {
            let loading = writer
                .shards_to_load(&topology, reports, head, &recovery.lost)
                .await?;
            recovery.unheard = loading.values().flatten().copied().collect();
            for shard in loading
                .keys()
                .filter(|shard| !topology.loads().is_loading(**shard))
            {
                if let Some(Mark::Position(mark)) = head.marks.get(shard)
                    && topology.eras().has_undone(mark.term.epoch)
                    && let Some(bucket) = topology.buckets.get(&shard.bucket)
                {
                    let owners = topology.waivers().remaining_owners(shard.partition, bucket);
                    recovery.forked.extend(owners);
                }
            }
            recovery.loading = Some(loading.into_keys().collect());
            // An earlier floor may have lifted the versions above the clocks.
            let lifted_ms = head
                .time
                .max(topology.version_floor)
                .max(
                    head.restore
                        .as_ref()
                        .map_or(Time(0), |restore| restore.floor),
                )
                .max(core.hlc.read(core.env.reading()))
                .unix_ms();
            let lifted = Time::from_unix_ms(lifted_ms + 2 * core.settings.tuning.clock_lease_ms);
            recovery.floor = version_floor(&core.settings, &core.env, 0).max(lifted);
        }
        let reach = match &head {
            Some(head) => head.trusted_reach(),
            None => core.archive_status.reach(),
        };
        Ok(Self {
            reach: (reach.strong_ms > 0 && reach.eventual_ms > 0).then_some(reach),
            topology,
            at_risk: recovery.lost.keys().copied().collect(),
            recovery,
            era: None,
            caches: 0,
            has_lacking_owner: false,
            has_unreadable_member: reports.values().any(|report| report.unreadable),
            head,
            is_damaged: core.archive_status.damage().is_some(),
            absent: BTreeSet::new(),
            dead: ids,
        })
    }

    /// Only an operator may load a shard over an owner that has not answered. Otherwise, a claim must find it dead.
    fn check_heard(&self) -> Result<()> {
        if !self.recovery.unheard.is_empty() {
            return Err(overtaken(
                "a remaining owner does not answer, and may have more than the archive",
            ));
        }
        Ok(())
    }

    /// Carries the plan out at an operator's word.
    ///
    /// # Errors
    /// `QuorumUnavailable` if the cluster has changed meanwhile, and errors of the archive. If `maybe_applied` is set, the
    /// recovery may have begun.
    pub(crate) async fn force(&self, core: &Arc<NodeCore>) -> Result<()> {
        let at_once = self.dead.iter().map(|id| (id.clone(), Duration::ZERO));
        self.carry_out(core, &at_once.collect(), Check::Head).await
    }

    async fn carry_out(&self, core: &Arc<NodeCore>, needed: &Waits, check: Check) -> Result<()> {
        if let (Some(writer), Some(seen), Some(shards)) =
            (HeadWriter::of(core), &self.head, &self.recovery.loading)
        {
            let spool = writer.keep_downloads().await;
            if check == Check::Segments {
                writer.check_shards(seen, shards).await?;
            }
            let decide = |head: &mut Head| self.decide(&writer, seen, needed, head);
            writer.archive.change(&decide).await.map_err(|error| {
                if matches!(error.kind(), ErrorKind::Io | ErrorKind::Timeout) {
                    error.maybe_applied_if(true)
                } else {
                    error
                }
            })?;
            writer.keep_until_loaded(spool);
        }
        if self.era.is_some() || !self.recovery.lost.is_empty() || !self.recovery.waived.is_empty()
        {
            notice::warn(&format!("the cluster recovers: {self}"));
        }
        if let Some(era) = &self.era {
            let now = core.topology.current().ok_or_else(no_cluster)?.epoch;
            if self.topology.epoch < now && now.era < era.epoch.era {
                return Err(overtaken("the members have changed meanwhile: try again"));
            }
            return core.agreement.begin_era(era.clone()).await;
        }
        let deadline = core.env.deadline(core.settings.timeout());
        let change = TopologyChange::Recover(self.recovery.clone());
        core.agreement.propose(&change, deadline).await.map(drop)
    }

    /// Lets a waiver go on without the archive if that is damaged.
    async fn skip_damaged_archive(&mut self, core: &Arc<NodeCore>) -> Result<()> {
        let (Some(writer), Some(head), Some(loading)) =
            (HeadWriter::of(core), &self.head, &self.recovery.loading)
        else {
            return Ok(());
        };
        match writer.check_shards(head, loading).await {
            Err(error) if error.kind() == ErrorKind::Corruption => {
                let reason = error.message();
                notice::error(&format!(
                    "the archive is damaged, so the cluster goes on without loading it: {reason}"
                ));
                self.recovery.loading = None;
                self.is_damaged = true;
                let doubt = |head: &mut Head| {
                    head.doubt();
                    Ok(())
                };
                writer.change(&doubt).await.map(drop)
            }
            checked => checked,
        }
    }

    /// Whether the roster changes. It does not by a waiver.
    fn has_verdict(&self) -> bool {
        self.era.is_some() || !self.dead.is_empty()
    }

    /// Writes the verdict into a head, if the plan that was made for `seen` still fits.
    fn decide(
        &self,
        writer: &HeadWriter,
        seen: &Head,
        needed: &Waits,
        head: &mut Head,
    ) -> Result<()> {
        let floor = |head: &Head| head.restore.as_ref().map(|restore| restore.floor);
        let shards = self.recovery.loading.clone().unwrap_or_default();
        // Members whose clocks stand at an earlier floor choose the same next one.
        let is_own =
            |restore: &Restore| restore.floor == self.recovery.floor && restore.shards == shards;
        if head.restore.as_ref().is_some_and(is_own) {
            // An earlier attempt of this write has arrived.
            return Ok(());
        }
        writer.check_own(head)?;
        let replaces_era = self.era.is_some() && head.roster.epoch == seen.roster.epoch;
        let is_same = floor(head) == floor(seen)
            && (head.roster.epoch <= self.topology.epoch || replaces_era)
            && writer.topology()?.epoch <= self.topology.epoch
            && self
                .recovery
                .lost
                .keys()
                .all(|shard| head.marks.get(shard) == seen.marks.get(shard));
        let reach = head.trusted_reach();
        let epoch = self.era.as_ref().map(|era| era.epoch);
        if !is_same || self.has_verdict() && !head.roster.bury(needed, reach, epoch) {
            return Err(overtaken(
                "a missing member has written the archive, or the members have changed: try again",
            ));
        }
        head.restore = Some(Restore {
            floor: self.recovery.floor,
            shards,
            after: None,
            loader: writer.first_loader(),
        });
        writer.stamp(head)
    }
}

/// The head, if this member has an archive that belongs to its cluster. The member then has its topology.
async fn own_head(core: &Arc<NodeCore>) -> Result<Option<Arc<Head>>> {
    let Some(writer) = HeadWriter::of(core) else {
        return Ok(None);
    };
    let head = writer.archive.read_head().await.map_err(|error| {
        let text = format!(
            "the archive may have more data than the remaining members, but cannot be read: {}. To go on without it, \
             restart this node without the setting archive",
            error.message()
        );
        Error::new(error.kind(), text)
    })?;
    let cluster = writer.topology()?.cluster;
    let Some(head) = head.filter(|head| head.roster.cluster == cluster) else {
        return Ok(None);
    };
    writer.catch_up_with(&head).await?;
    if core.topology.is_behind(head.roster.epoch) && !awaits_era(&*writer.topology()?, &head)? {
        return Err(overtaken("another recovery is under way: try again"));
    }
    writer.without_abandoned_load(head).await.map(Some)
}
