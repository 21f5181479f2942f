//! Tests of partition moves, stage by stage.

use super::*;
use crate::MovePlanner;
use crate::member::Member;
use crate::planner::TAKEN_AT_ONCE_MAX;
use crate::{BucketSettings, Consistency, Level, Location, Replicas};
use ringkeep_base::{BucketId, ClusterId, Result};

#[path = "moves_game.rs"]
mod game;

const PARTITIONS: u32 = 16;

/// Returns the default bucket, which has three replicas at first.
fn default_of(topology: &Topology) -> &BucketSettings {
    &topology.buckets[&BucketId(0)]
}

fn resized(topology: &Topology, bucket: u32, n: Replicas) -> ringkeep_base::Result<Topology> {
    topology.next().with_altered_bucket(BucketSettings {
        n,
        ..topology.buckets[&BucketId(bucket)].clone()
    })
}

fn member(index: usize) -> Member {
    Member {
        location: Location::parse(&format!("dc{}/zone{}", index % 2, index % 3)).unwrap(),
        ..Member::named(format!("node{index}"))
    }
}

fn plain(index: usize) -> Member {
    Member {
        location: Location::parse("").unwrap(),
        ..member(index)
    }
}

/// Creates a cluster with data and the given number of nodes.
fn sealed(members: usize, member: fn(usize) -> Member) -> Topology {
    let bucket = BucketSettings::eventual("default", Replicas::Count(3));
    let members = (0..members).map(member).collect();
    Topology::found(
        ClusterId([1; 16]),
        [2; 16],
        PARTITIONS,
        bucket,
        members,
        true,
    )
    .unwrap()
}

/// Returns reports of members that have completed all their work, for the members selected by `who`.
fn reports(topology: &Topology, who: impl Fn(NodeNumber) -> bool) -> Reports {
    let stages = || {
        topology
            .moves
            .keys()
            .map(|partition| (*partition, topology.changed_at(*partition)))
    };
    let away: BTreeSet<_> = topology
        .members
        .keys()
        .copied()
        .filter(|node| !who(*node))
        .collect();
    let report = || Report {
        epoch: topology.epoch,
        copied: stages().collect(),
        dropped: stages().collect(),
        keeps: false,
        has_archive: false,
        down: away.clone(),
        agreed: BTreeMap::new(),
        incomplete: BTreeSet::new(),
        stranded: BTreeSet::new(),
        recovering: BTreeSet::new(),
        busy: true,
        missed: BTreeMap::new(),
        closing: false,
        stored_bytes: 0,
        unreadable: false,
    };
    topology
        .members
        .keys()
        .filter(|node| who(**node))
        .map(|node| (*node, report()))
        .collect()
}

fn step(topology: &Topology) -> Option<Topology> {
    let staying = |node| !topology.is_removed(node);
    topology
        .next()
        .with_advance(&MovePlanner::new(topology, &reports(topology, staying)).advance())
}

/// Runs steps until nothing is left to do, and returns their number.
fn finish(topology: &mut Topology) -> usize {
    for steps in 0..200 {
        match step(topology) {
            Some(next) => *topology = next,
            None => return steps,
        }
    }
    panic!("the moves do not end");
}

#[test]
fn no_move_leaves_the_only_copy_on_an_unreadable_disk() {
    let founded = sealed(3, plain);
    let unreadable = *founded.members.keys().next().unwrap();
    let plan = |topology: &Topology| {
        let mut reports = reports(topology, |_| true);
        reports.get_mut(&unreadable).unwrap().unreadable = true;
        MovePlanner::new(topology, &reports).advance()
    };
    for n in [1, 2] {
        let mut topology = resized(&founded, 0, Replicas::Count(n)).unwrap();
        let is_safe = |partition: &PartitionId| {
            let replicas = topology.replica_set(*partition, default_of(&topology));
            replicas.following()[..] != [unreadable]
        };
        let safe: BTreeSet<_> = topology.partition_ids().filter(is_safe).collect();
        assert_eq!(safe.len() == PARTITIONS as usize, n == 2);
        assert_eq!(plan(&topology).start, safe);
        // The disk fails only after all moves have begun.
        topology = step(&topology).unwrap();
        assert_eq!(plan(&topology).finish, safe);
        finish(&mut topology);
        assert_eq!(topology.move_plan().moving(), 0);
    }
}

#[test]
fn a_copy_on_an_unreadable_disk_does_not_replace_that_of_a_dead_member() {
    let topology = sealed(3, plain);
    let dead = *topology.members.keys().next().unwrap();
    let mut reports = reports(&topology, |node| node != dead);
    let lost = |reports: &Reports| MovePlanner::new(&topology, reports).lost_without(dead, true);
    assert_eq!(lost(&reports), []);
    reports.values_mut().next().unwrap().unreadable = true;
    assert_eq!(lost(&reports).len(), PARTITIONS as usize);
}

#[test]
fn a_joiner_takes_its_share_by_moves_and_few_decrees() {
    let (mut topology, number) = sealed(3, plain).next().with_member(plain(3)).unwrap();
    assert_eq!(
        (topology.share(number), topology.move_plan().moving()),
        (0.0, 12)
    );
    topology.validate().unwrap();
    let started = step(&topology).unwrap();
    assert!(started.moves.values().all(|stage| *stage == Stage::Joint));
    let moved: Vec<_> = started.moves.keys().copied().collect();
    for partition in started.partition_ids() {
        let sets = started.replica_set(partition, default_of(&started)).sets();
        assert_eq!(sets.len(), if moved.contains(&partition) { 2 } else { 1 });
        assert_eq!(
            started.changed_at(partition) == started.epoch,
            moved.contains(&partition)
        );
        let owners = started.owners(partition, default_of(&started));
        assert_eq!(owners.len(), if moved.contains(&partition) { 4 } else { 3 });
    }
    let steps = finish(&mut topology);
    assert!(steps <= 4, "{steps} decrees for {} partitions", moved.len());
    assert_eq!(
        (topology.share(number), topology.move_plan().moving()),
        (0.25, 0)
    );
    assert!(topology.target.is_none());
    assert_eq!(finish(&mut topology), 0);
}

#[test]
fn a_move_finishes_only_after_both_owner_sets_confirm_it() {
    let topology = step(&sealed(3, plain).next().with_member(plain(3)).unwrap().0).unwrap();
    let new = NodeNumber(4);
    let partition = *topology.moves.keys().next().unwrap();
    let finishes = |reports: &Reports| {
        MovePlanner::new(&topology, reports)
            .advance()
            .finish
            .contains(&partition)
    };
    let all = reports(&topology, |_| true);
    assert!(finishes(&all));
    // One of three current owners may be down, but not two.
    let without = |away: &[u32]| reports(&topology, |node| !away.contains(&node.0));
    assert!((1..=3).all(|away| finishes(&without(&[away]))));
    assert!(!finishes(&without(&[1, 2])) && !finishes(&without(&[4])));
    // Nodes that have not confirmed stage `Joint` do not count either.
    let mut behind = all.clone();
    for node in [1, 2] {
        behind.get_mut(&NodeNumber(node)).unwrap().epoch.number -= 1;
    }
    assert!(!finishes(&behind));
    // A copy from an earlier attempt does not count.
    let mut earlier = all.clone();
    earlier
        .get_mut(&new)
        .unwrap()
        .copied
        .get_mut(&partition)
        .unwrap()
        .number -= 1;
    assert!(!finishes(&earlier));
}

#[test]
fn a_step_that_was_worked_out_under_another_epoch_changes_nothing() {
    let topology = sealed(3, plain).next().with_member(plain(3)).unwrap().0;
    let advance = MovePlanner::new(&topology, &reports(&topology, |_| true)).advance();
    let next = topology.next().with_advance(&advance).unwrap();
    assert_eq!(next.next().with_advance(&advance), None);
    assert_eq!(
        topology.next().with_seal().next().with_advance(&advance),
        None
    );
}

#[test]
fn joint_returns_to_the_present_owners() {
    let before = sealed(3, plain).next().with_member(plain(3)).unwrap().0;
    let joint = step(&before).unwrap();
    let partition = *joint.moves.keys().next().unwrap();
    let abandon = MoveStep {
        base: joint.epoch,
        abandon: [partition].into(),
        ..MoveStep::default()
    };
    let back = joint.next().with_advance(&abandon).unwrap();
    assert_eq!(
        back.replica_set(partition, default_of(&back)).sets(),
        before.replica_set(partition, default_of(&before)).sets()
    );
    assert_eq!(back.changed_at(partition), back.epoch);
    // If the new owner is removed, all partitions that were moving to it return as well.
    let removed = joint.next().with_removal("node3").unwrap();
    assert_eq!(
        (
            removed.moves.len(),
            removed.move_plan().moving(),
            removed.members.len()
        ),
        (0, 0, 3)
    );
    assert!(
        removed.next().with_member(plain(3)).is_err(),
        "a removed id cannot join again"
    );
}

#[test]
fn no_partition_waits_for_owners_that_are_away() {
    let all = |_: NodeNumber| true;
    let without = |node: NodeNumber| node.0 != 3;
    // When the second of three nodes leaves, both remaining ones must answer.
    let leaving = sealed(3, plain).next().with_leave("node1").unwrap();
    assert!(
        leaving.move_plan().keeps_quorums(&all) && !leaving.move_plan().keeps_quorums(&without)
    );
    assert!(
        MovePlanner::new(&leaving, &reports(&leaving, without))
            .advance()
            .is_empty()
    );
    let joint = step(&leaving).unwrap();
    assert!(
        MovePlanner::new(&joint, &reports(&joint, all))
            .unservable()
            .is_empty()
    );
    // The suspicion of a single node does not count.
    let mut reported = reports(&joint, all);
    reported
        .get_mut(&NodeNumber(1))
        .unwrap()
        .down
        .insert(NodeNumber(3));
    assert!(MovePlanner::new(&joint, &reported).unservable().is_empty());
    // A bucket whose only owner is down does not affect partitions of buckets that have a majority.
    let single = joint
        .next()
        .with_bucket(BucketSettings::eventual("single", Replicas::Count(1)))
        .unwrap();
    assert_eq!(
        MovePlanner::new(&single, &reports(&single, without)).unservable(),
        MovePlanner::new(&joint, &reports(&joint, without)).unservable()
    );
    let back = MovePlanner::new(&joint, &reports(&joint, without)).unservable();
    let back = MoveStep {
        base: joint.epoch,
        abandon: back,
        ..MoveStep::default()
    };
    assert!(joint.next().with_advance(&back).unwrap().moves.is_empty() && !back.is_empty());
}

#[test]
fn a_leaving_member_stays_until_it_holds_nothing_for_others() {
    let (joined, new) = sealed(3, plain).next().with_member(plain(3)).unwrap();
    let leaving = joined.next().with_leave("node3").unwrap();
    assert!(!leaving.move_plan().lists(new) && leaving.members.contains_key(&new));
    let mut reported = reports(&leaving, |_| true);
    reported.get_mut(&new).unwrap().keeps = true;
    assert!(MovePlanner::new(&leaving, &reported).advance().is_empty());
    assert!(!step(&leaving).unwrap().members.contains_key(&new));
}

#[test]
fn a_leaver_stays_listed_until_it_dropped_everything_and_goes_then() {
    let mut topology = sealed(4, plain).next().with_leave("node0").unwrap();
    assert!(!topology.voters.contains(&NodeNumber(1)));
    assert!(
        topology.next().with_leave("node0").is_err(),
        "the member is leaving already"
    );
    let leaver = NodeNumber(1);
    let silent = |topology: &Topology| {
        let mut reported = reports(topology, |_| true);
        reported.get_mut(&leaver).unwrap().dropped.clear();
        topology
            .next()
            .with_advance(&MovePlanner::new(topology, &reported).advance())
    };
    while let Some(next) = silent(&topology) {
        topology = next;
    }
    assert!(topology.target.is_none() && topology.members.contains_key(&leaver));
    assert!(
        topology
            .moves
            .values()
            .all(|stage| *stage == Stage::Dropping([leaver].into()))
    );
    finish(&mut topology);
    assert!(!topology.members.contains_key(&leaver) && topology.departing.is_empty());
    assert!(
        topology.next().with_member(plain(0)).is_err(),
        "a member that has left cannot join again"
    );
}

#[test]
fn a_replacement_takes_exactly_the_places_of_the_lost_one() {
    let before = sealed(5, plain);
    let (mut topology, new) = before.next().with_replacement(plain(5), "node2").unwrap();
    finish(&mut topology);
    let old = NodeNumber(3);
    for partition in before.partition_ids() {
        let expected: Vec<_> = before
            .placement
            .merged(partition)
            .map(|n| if n == old { new } else { n })
            .collect();
        assert_eq!(
            topology.placement.merged(partition).collect::<Vec<_>>(),
            expected
        );
    }
    assert!(!topology.members.contains_key(&old) && topology.target.is_none());
}

#[test]
fn changes_that_cannot_be_are_refused() {
    let topology = sealed(3, plain);
    assert!(
        topology.next().with_leave("nobody").is_err()
            && topology.next().with_removal("nobody").is_err()
    );
    assert!(
        sealed(1, plain).next().with_leave("node0").is_err()
            && sealed(1, plain).next().with_removal("node0").is_err()
    );
    let mut bucket = BucketSettings::eventual("strict", Replicas::Count(3));
    bucket.w = Level::Count(3);
    let strict = topology.next().with_bucket(bucket).unwrap();
    let error = strict.next().with_leave("node1").unwrap_err();
    assert!(error.message().contains("w=3"), "{error}");
    strict
        .next()
        .with_removal("node1")
        .expect("a lost node can always be removed");
    let apart = sealed(3, member);
    assert!(
        apart.next().with_replacement(member(4), "node1").is_err(),
        "the replacement is in another data centre"
    );
    let mut local =
        BucketSettings::eventual("local", Replicas::PerDc([("dc1".to_owned(), 1)].into()));
    local.r = Level::Consistency(Consistency::LocalOne);
    local.w = Level::Consistency(Consistency::LocalOne);
    let error = apart
        .next()
        .with_bucket(local)
        .unwrap()
        .next()
        .with_leave("node1")
        .unwrap_err();
    assert!(
        error.message().contains("would have no node left"),
        "{error}"
    );
    let nowhere = Replicas::PerDc([("dc0".to_owned(), 1), ("dc7".to_owned(), 1)].into());
    let error = resized(&apart, 0, nowhere).unwrap_err();
    assert!(error.message().contains("dc7"), "{error}");
}

#[test]
fn a_member_changes_its_data_centre_once_it_holds_no_data() {
    let before = sealed(6, member);
    let id = "node0";
    let node = NodeNumber(1);
    let to = |path: &str| Some(Location::parse(path).unwrap());
    let mut topology = before
        .next()
        .with_altered(id, None, to("dc1/zone7"))
        .unwrap();
    assert!(
        topology.voters.contains(&node),
        "the member remains a voter"
    );
    while topology.data_centre_of(node) == Some("dc0") {
        topology.validate().unwrap();
        assert!(
            topology.move_plan().lists(node),
            "the member has its new location once it holds no data"
        );
        topology = step(&topology).unwrap();
    }
    assert_eq!(
        (topology.data_centre_of(node), topology.share(node)),
        (Some("dc1"), 0.0)
    );
    finish(&mut topology);
    topology.validate().unwrap();
    assert!(topology.share(node) > 0.1 && !topology.move_plan().is_moving());

    // During the move, the member can be sent back, leave, or be removed.
    let joint = step(
        &before
            .next()
            .with_altered(id, None, to("dc1/zone7"))
            .unwrap(),
    )
    .unwrap();
    let mut back = joint
        .next()
        .with_altered(id, None, to("dc0/zone0"))
        .unwrap();
    finish(&mut back);
    assert_eq!(
        (&back.members, back.share(node) > 0.1),
        (&before.members, true)
    );
    for mut gone in [
        joint.next().with_leave(id).unwrap(),
        joint.next().with_removal(id).unwrap(),
    ] {
        finish(&mut gone);
        assert!(!gone.members.contains_key(&node) && gone.relocating.is_empty());
    }
    let elsewhere = Member {
        location: to("dc0/zone0").unwrap(),
        ..member(8)
    };
    let (mut replaced, new) = joint.next().with_replacement(elsewhere, id).unwrap();
    finish(&mut replaced);
    assert!(replaced.share(new) > 0.1 && !replaced.members.contains_key(&node));

    // Enough other nodes must hold the data meanwhile, in the data centres that the buckets require.
    let alone = sealed(1, member)
        .next()
        .with_altered(id, None, to("dc1/zone1"))
        .unwrap_err();
    assert!(alone.message().contains("last node"), "{alone}");
    let two = sealed(2, member);
    let both = two.next().with_altered(id, None, to("dc1/zone1")).unwrap();
    assert!(
        both.next()
            .with_altered("node1", None, to("dc0/zone1"))
            .is_err()
    );
    let left = both.next().with_removal("node1").unwrap();
    assert!(
        left.relocating.is_empty(),
        "the remaining member must keep its location"
    );
    let mut local =
        BucketSettings::eventual("local", Replicas::PerDc([("dc1".to_owned(), 1)].into()));
    local.r = Level::Consistency(Consistency::LocalOne);
    local.w = Level::Consistency(Consistency::LocalOne);
    let error = two
        .next()
        .with_bucket(local)
        .unwrap()
        .next()
        .with_altered("node1", None, to("dc0/zone1"))
        .unwrap_err();
    assert!(
        error.message().contains("would have no node left"),
        "{error}"
    );
}

#[test]
fn a_busy_node_takes_over_few_partitions_at_once_and_an_idle_one_all() {
    let bucket = BucketSettings::eventual("default", Replicas::Count(3));
    let members = (0..3).map(plain).collect();
    let founded = Topology::found(ClusterId([1; 16]), [2; 16], 256, bucket, members, true).unwrap();
    let (mut topology, _) = founded.next().with_member(plain(3)).unwrap();
    let mut idle = reports(&topology, |_| true);
    idle.values_mut().for_each(|report| report.busy = false);
    assert_eq!(
        MovePlanner::new(&topology, &idle).advance().start.len(),
        192
    );
    let mut epochs = 0;
    while let Some(next) = step(&topology) {
        let joint = next
            .moves
            .values()
            .filter(|stage| **stage == Stage::Joint)
            .count();
        assert!(
            joint <= TAKEN_AT_ONCE_MAX as usize,
            "{joint} partitions move at the same time"
        );
        topology = next;
        epochs += 1;
    }
    assert_eq!(topology.move_plan().moving(), 0);
    assert!(epochs <= 192 / TAKEN_AT_ONCE_MAX + 2, "{epochs} epochs");
}

#[test]
fn a_bucket_gets_more_replicas_by_moves_and_fewer_too() {
    let before = sealed(7, plain)
        .next()
        .with_bucket(BucketSettings::eventual("other", Replicas::Count(3)))
        .unwrap();
    let mut topology = resized(&before, 1, Replicas::Count(5)).unwrap();
    assert_eq!(
        topology.move_plan().moving(),
        16,
        "every partition gets two more owners"
    );
    let owners = |topology: &Topology, bucket| {
        let bucket = &topology.buckets[&BucketId(bucket)];
        topology
            .partition_ids()
            .map(|partition| topology.owners(partition, bucket).len())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        owners(&topology, 1),
        [3; 16],
        "the change applies until the moves start"
    );
    assert!(resized(&topology, 1, Replicas::Count(8)).is_err());
    finish(&mut topology);
    assert_eq!(
        (owners(&topology, 0), owners(&topology, 1)),
        (vec![3; 16], vec![5; 16])
    );

    // With fewer replicas, former owners delete this bucket's data even if they own another bucket's.
    let mut topology = resized(&topology, 1, Replicas::Count(1)).unwrap();
    let joint = step(&topology).unwrap();
    let first = *joint.moves.keys().next().unwrap();
    let bucket = &joint.buckets[&BucketId(1)];
    assert_eq!(
        joint
            .replica_set(first, bucket)
            .sets()
            .iter()
            .map(smallvec::SmallVec::len)
            .collect::<Vec<_>>(),
        [5, 1]
    );
    let only = joint.replica_set(first, bucket).following()[0];
    assert_eq!(
        joint.move_plan().copiers(first),
        [only].into(),
        "a single owner may lack writes that three have acknowledged"
    );
    let dropping = step(&joint).unwrap();
    let leavers = match dropping.moves.get(&first) {
        Some(Stage::Dropping(leavers)) => leavers.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(leavers, 4);
    finish(&mut topology);
    assert_eq!(
        (owners(&topology, 0), owners(&topology, 1)),
        (vec![3; 16], vec![1; 16])
    );
}

#[test]
fn a_replica_count_that_returns_in_the_middle_leaves_everything_as_it_was() {
    let before = sealed(5, plain);
    let raised = step(&resized(&before, 0, Replicas::Count(5)).unwrap()).unwrap();
    assert!(raised.moves.values().all(|stage| *stage == Stage::Joint) && !raised.moves.is_empty());
    let back = resized(&raised, 0, Replicas::Count(3)).unwrap();
    assert!(!back.move_plan().is_moving());
    assert_eq!(back.placement, before.placement);
    // Dropping a bucket also cancels its moves.
    let other = before
        .next()
        .with_bucket(BucketSettings::eventual("other", Replicas::Count(3)))
        .unwrap();
    let raised = step(&resized(&other, 1, Replicas::Count(5)).unwrap()).unwrap();
    assert!(
        raised.move_plan().is_moving()
            && !raised
                .next()
                .without_bucket(BucketId(1))
                .unwrap()
                .move_plan()
                .is_moving()
    );
}

/// Every majority of the next owners overlaps with every majority of the current ones, or has a node that
/// copied from one.
#[test]
fn every_majority_of_the_next_owners_has_all_acknowledged_writes() {
    let majorities = |nodes: &Nodes| {
        let sets = (0_u32..1 << nodes.len()).map(|set| {
            let chosen = nodes
                .iter()
                .enumerate()
                .filter(|(at, _)| set >> at & 1 == 1);
            chosen.map(|(_, node)| *node).collect::<BTreeSet<_>>()
        });
        sets.filter(|set| set.len() >= crate::majority(nodes.len()))
            .collect::<Vec<_>>()
    };
    for (from, to) in (1..=7).flat_map(|from| (1..=7).map(move |to| (from, to))) {
        let mut before = sealed(7, plain);
        before = resized(&before, 0, Replicas::Count(from)).unwrap();
        finish(&mut before);
        let after = resized(&before, 0, Replicas::Count(to)).unwrap();
        let partition = PartitionId(0);
        let bucket = default_of(&after);
        let copiers = after.move_plan().copiers(partition);
        let acked = majorities(&after.replica_set(partition, bucket).present());
        for quorum in majorities(&after.replica_set(partition, bucket).following()) {
            let sees = acked.iter().all(|acked| !acked.is_disjoint(&quorum))
                || !copiers.is_disjoint(&quorum);
            assert!(sees, "{from} to {to}: {quorum:?} may have missed something");
        }
    }
}

#[test]
fn once_lists_have_changed_under_data_every_member_may_hold_something() {
    let before = sealed(8, plain);
    let three = default_of(&before);
    assert!(
        before.partition_ids().all(|partition| before
            .replica_set(partition, three)
            .may_hold()
            .len()
            == 6)
    );
    let mut after = before.next().with_member(plain(8)).unwrap().0;
    assert!(
        after
            .moves
            .keys()
            .all(|partition| !after.is_at_rest(*partition))
    );
    finish(&mut after);
    for partition in after.partition_ids() {
        let held = after.replica_set(partition, default_of(&after)).may_hold();
        assert!(after.is_at_rest(partition) && held.len() == 9, "{held:?}");
        assert_eq!(held[..3], after.owners(partition, default_of(&after))[..]);
    }
}

#[test]
fn holding_changes_only_with_the_nodes_that_may_hold_a_key() {
    let before = sealed(4, plain);
    let holder_set = |topology: &Topology| {
        topology
            .replica_set(PartitionId(0), default_of(topology))
            .holder_set()
    };
    let created = before
        .next()
        .with_bucket(BucketSettings::eventual("new", Replicas::Count(3)))
        .unwrap();
    let dropped = created.next().without_bucket(BucketId(1)).unwrap();
    assert_eq!(
        [holder_set(&created), holder_set(&dropped)],
        [holder_set(&before); 2]
    );
    let joined = before.next().with_member(plain(4)).unwrap().0;
    let mut gone = joined.next().with_removal("node4").unwrap();
    finish(&mut gone);
    assert_eq!(gone.members.len(), before.members.len());
    let era = before
        .eras()
        .with_era(NodeNumber(1), &BTreeSet::from([NodeNumber(1)]))
        .unwrap();
    let moved = before
        .next()
        .with_altered("node1", Some(2.0), None)
        .unwrap();
    let resized = resized(&before, 0, Replicas::Count(2)).unwrap();
    for after in [joined, gone, era, moved, resized] {
        assert_ne!(holder_set(&after), holder_set(&before));
    }
}
