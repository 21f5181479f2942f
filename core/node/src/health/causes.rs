//! The notes of a status about members that do not answer, or whose disks are faulty: the cause, and the command that ends it.

use std::collections::BTreeSet;

use ringkeep_base::CollectMap;
use ringkeep_base::NodeNumber;
use ringkeep_base::settings::Settings;
use ringkeep_ring::MovePlanner;
use ringkeep_ring::moves::Reports;
use ringkeep_ring::turnover::members_min;
use ringkeep_ring::{Member, Topology, majority};
use ringkeep_store::MemberInfo;

/// Maximum number of members with a note of their own.
const MEMBERS_NAMED: usize = 16;

/// The reports of the members that answer, as far as gossip tells.
fn reports_of_running(topology: &Topology, members: &[MemberInfo], lacking: &Reports) -> Reports {
    members
        .iter()
        .filter(|member| matches!(&*member.state, "up" | "leaving"))
        .map(|member| NodeNumber(member.number))
        .filter(|node| !topology.is_removed(*node))
        .map(|node| (node, lacking.get(&node).cloned().unwrap_or_default()))
        .collect_map()
}

/// Says what becomes of each member with a faulty disk.
pub(super) fn disk_notes(
    topology: &Topology,
    members: &[MemberInfo],
    lacking: &Reports,
    sole_holders: &BTreeSet<NodeNumber>,
) -> Vec<String> {
    let up = reports_of_running(topology, members, lacking);
    let is_faulty = |member: &&Member| {
        up.get(&member.number)
            .is_some_and(|report| report.unreadable)
    };
    let by_majority = true;
    let note = |member: &Member| {
        let Member { id, number, .. } = member;
        let lost = MovePlanner::new(topology, &up).lost_without(*number, by_majority);
        let remedy = if topology.members.len() == 1 {
            "it has the only copy. Keep its directory, and mend the disk".to_owned()
        } else if !lost.is_empty() || sole_holders.contains(number) {
            "it may have the only copy of some writes, so moves, removals and recoveries can wait for it. Mend the \
            disk, or start missing members again. Only to go on without those writes, stop it, and keep its directory"
                .to_owned()
        } else if member.ephemeral {
            "the others have its data. If that lasts, it is replaced like a member that does not answer. Start a \
            replica in its place"
                .to_owned()
        } else {
            format!(
                "the others have its data. If that lasts, stop it, and run \"ringkeep cluster remove {id}\""
            )
        };
        format!("{id} (n{number}) has a faulty disk: {remedy}")
    };
    let faulty = topology.members.values().filter(is_faulty);
    faulty.take(MEMBERS_NAMED).map(note).collect()
}

/// Describes the absent members, after what their absence prevents. `waits_for` is the wait of this node.
pub(super) fn absence_notes(
    topology: &Topology,
    members: &[MemberInfo],
    lacking: &Reports,
    partitions_available: u32,
    settings: &Settings,
    waits_for: Option<&str>,
) -> Vec<String> {
    let number = |member: &MemberInfo| NodeNumber(member.number);
    let up = reports_of_running(topology, members, lacking);
    let is_absent = |member: &&MemberInfo| {
        !up.contains_key(&number(member)) && !topology.is_removed(number(member))
    };
    let absent: Vec<_> = members.iter().filter(is_absent).collect();
    if absent.is_empty() {
        return Vec::new();
    }
    let is_ephemeral = |member: &&MemberInfo| {
        topology
            .members
            .get(&number(member))
            .is_some_and(|listed| listed.ephemeral)
    };
    let voters = topology
        .voters
        .iter()
        .filter(|voter| up.contains_key(voter))
        .count();
    let has_voters = voters >= majority(topology.voters.len());
    let command = match (absent.iter().all(is_ephemeral), has_voters) {
        (true, _) => "\"ringkeep cluster recover\" continues with what is left",
        (false, true) => {
            "\"ringkeep cluster remove --force ID\" for each continues with what is left"
        }
        (false, false) => {
            "run \"ringkeep cluster recover\", then \"ringkeep cluster remove --force ID\" for each"
        }
    };
    let has_faulty_disk = up.values().any(|report| report.unreadable);
    let recovers_alone = settings.archive.is_some() && absent.iter().all(is_ephemeral);
    let remedy = match waits_for {
        _ if has_faulty_disk => format!(
            "start the missing members again, or mend the faulty disk. Without either, stop its member. Then {command}"
        ),
        Some(wait) if recovers_alone => format!("this node waits for {wait}"),
        None if recovers_alone => {
            "the cluster goes on by itself once the missing members return or are replaced"
                .to_owned()
        }
        _ => format!("start the missing members again. If they are lost for good, {command}"),
    };
    let are_learners = absent
        .iter()
        .all(|member| topology.learners().contains(number(member)));
    let missing = BTreeSet::from_iter(absent.iter().map(|member| number(member)));
    let lacks_only_caches = absent.iter().all(is_ephemeral)
        && topology.without(&missing).given(&up).loss().is_none()
        && !topology
            .without(&missing)
            .given(&up)
            .lost_cache_shards()
            .is_empty();
    let consequence = match topology.partitions - partitions_available {
        0 if has_voters || are_learners => None,
        0 => Some(format!(
            "only {voters} of {} voters answer, so nobody can join or leave: {remedy}",
            topology.voters.len()
        )),
        lacking if are_learners => Some(format!(
            "{lacking} of {} partitions wait for new members that do not answer: wait until they have returned \
            to their owners",
            topology.partitions
        )),
        lacking if lacks_only_caches => Some(format!(
            "caches lack a quorum in {lacking} of {} partitions: these start empty once the missing members are replaced or removed",
            topology.partitions
        )),
        lacking => Some(format!(
            "{lacking} of {} partitions lack a quorum: {remedy}",
            topology.partitions
        )),
    };
    let proven = topology.membership().full_members();
    let live = proven
        .iter()
        .filter(|member| up.contains_key(&member.number))
        .count();
    let by_majority = true;
    let note = |member: &&MemberInfo| {
        let MemberInfo { id, state, .. } = member;
        let state = if state == "joining" {
            "has not answered yet"
        } else {
            "does not answer"
        };
        let remedy = if !is_ephemeral(member) {
            format!(
                "start it again, or run \"ringkeep cluster remove {id}\" if it is lost for good"
            )
        } else if !has_voters
            || !MovePlanner::new(topology, &up)
                .lost_without(number(member), by_majority)
                .is_empty()
        {
            if recovers_alone {
                "it is not removed yet, because data could be lost".to_owned()
            } else {
                format!(
                    "it is not removed, because data could be lost. Start it again; or {command}"
                )
            }
        } else if !proven.iter().any(|other| other.number == number(member)) {
            "it is removed soon, unless it returns".to_owned()
        } else if live < members_min(settings) {
            "it stays a member until a new replica takes its place. Start one".to_owned()
        } else {
            format!(
                "it is removed after {} s, unless it returns",
                settings.remove_after_ms / 1_000
            )
        };
        format!("{id} (n{}) {state}: {remedy}", member.number)
    };
    consequence
        .into_iter()
        .chain(absent.iter().take(MEMBERS_NAMED).map(note))
        .collect()
}

/// Explains missing quorums if all members answer and accept writes.
pub(super) fn quorum_note(topology: &Topology, partitions_available: u32) -> String {
    format!(
        "{} of {} partitions lack a quorum, although all members answer: run \"ringkeep wait\" while replicas are \
        repaired. If that does not end and a member has a damaged disk, stop it, and remove it with --force. If a bucket's r \
        or w needs more members than there are, add members or lower it",
        topology.partitions - partitions_available,
        topology.partitions
    )
}

/// Says that partitions have to move, and names a member that they wait for: a dead one, or one in `faulty`.
pub(super) fn moves_note(
    topology: &Topology,
    members: &[MemberInfo],
    faulty: &BTreeSet<NodeNumber>,
) -> String {
    let is_awaited = |member: &&MemberInfo| {
        let number = NodeNumber(member.number);
        // An ephemeral member is removed without an operator.
        let keeps_disk = topology
            .members
            .get(&number)
            .is_some_and(|listed| !listed.ephemeral);
        let is_out = member.state == "down" || faulty.contains(&number);
        is_out && keeps_disk && topology.move_plan().awaits_copies_by(number)
    };
    let moving = topology.move_plan().moving();
    match members.iter().find(is_awaited) {
        Some(MemberInfo { id, number, .. }) => format!(
            "{moving} partitions still have to move, and wait for {id} (n{number}), which should receive some: \
            start it again, or run \"ringkeep cluster remove {id}\""
        ),
        None => format!(
            "{moving} partitions still have to move to their new owners: \"ringkeep wait\" returns when they have"
        ),
    }
}
