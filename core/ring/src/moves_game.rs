//! Property tests of partition moves: random membership changes and steps, in any order and repeated. Quorums
//! of consecutive epochs always overlap, and all moves complete.

use proptest::prelude::*;

use super::*;
use crate::MovePlanner;

/// A random event. The numbers select among the current members, partitions or buckets.
#[derive(Clone, Debug)]
enum Event {
    Join,
    Leave(usize),
    Remove(usize),
    Replace(usize),
    Alter(usize, bool),
    /// A member moves to a data centre, possibly its current or previous one.
    Relocate(usize, usize),
    /// A bucket gets another replica count.
    Resize(usize, usize),
    /// The moves advance by one step, with reports only from nodes whose bit is set.
    Step(u16),
    Abandon(usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => Just(Event::Join),
        1 => any::<usize>().prop_map(Event::Leave),
        1 => any::<usize>().prop_map(Event::Remove),
        1 => any::<usize>().prop_map(Event::Replace),
        1 => (any::<usize>(), any::<bool>()).prop_map(|(at, large)| Event::Alter(at, large)),
        1 => any::<(usize, usize)>().prop_map(|(at, to)| Event::Relocate(at, to)),
        2 => any::<(usize, usize)>().prop_map(|(bucket, n)| Event::Resize(bucket, n)),
        6 => any::<u16>().prop_map(Event::Step),
        1 => any::<usize>().prop_map(Event::Abandon),
    ]
}

fn next(
    topology: &Topology,
    event: &Event,
    joined: usize,
    member: fn(usize) -> Member,
) -> Option<Topology> {
    let id = |at: usize| {
        let members: Vec<_> = topology.members.values().collect();
        members[at % members.len()].id.clone()
    };
    match event {
        Event::Join => topology
            .next()
            .with_member(member(joined))
            .ok()
            .map(|(next, _)| next),
        Event::Leave(at) => topology.next().with_leave(&id(*at)).ok(),
        Event::Remove(at) => topology.next().with_removal(&id(*at)).ok(),
        Event::Replace(at) => topology
            .next()
            .with_replacement(member(joined), &id(*at))
            .ok()
            .map(|(next, _)| next),
        Event::Alter(at, large) => topology
            .next()
            .with_altered(&id(*at), Some(if *large { 3.0 } else { 1.0 }), None)
            .ok(),
        Event::Relocate(at, to) => {
            let location = Location::parse(&format!("dc{}/zone{}", to % 3, to % 2)).unwrap();
            topology
                .next()
                .with_altered(&id(*at), None, Some(location))
                .ok()
        }
        Event::Resize(bucket, n) => {
            let mut counts = vec![1, 2, 3, 5, 7]
                .into_iter()
                .map(Replicas::Count)
                .collect::<Vec<_>>();
            if member(0).location.data_centre() != member(1).location.data_centre() {
                let map = |one, other| {
                    Replicas::PerDc([("dc0".to_owned(), one), ("dc1".to_owned(), other)].into())
                };
                counts.extend([
                    map(1, 2),
                    map(3, 1),
                    Replicas::PerDc([("dc0".to_owned(), 2)].into()),
                ]);
            }
            let bucket = u32::try_from(bucket % topology.buckets.len()).unwrap();
            resized(topology, bucket, counts[n % counts.len()].clone()).ok()
        }
        Event::Step(heard) => {
            let hears =
                |node: NodeNumber| heard >> (node.0 % 16) & 1 == 1 && !topology.is_removed(node);
            topology
                .next()
                .with_advance(&MovePlanner::new(topology, &reports(topology, hears)).advance())
        }
        Event::Abandon(at) => {
            let joint: Vec<_> = topology.moves.keys().copied().collect();
            let partition = *joint.get(at % joint.len().max(1))?;
            let abandon = [partition].into();
            topology.next().with_advance(&MoveStep {
                base: topology.epoch,
                abandon,
                ..MoveStep::default()
            })
        }
    }
}

/// Whether quorums of consecutive epochs overlap for a bucket: each partition has a set of owners in common.
fn meet(before: &Topology, after: &Topology, bucket: BucketId) -> bool {
    let one = &before.buckets[&bucket];
    let other = &after.buckets[&bucket];
    before.partition_ids().all(|partition| {
        let sets = after.replica_set(partition, other).sets();
        before
            .replica_set(partition, one)
            .sets()
            .iter()
            .any(|one| sets.iter().any(|other| alike(one, other)))
    })
}

fn play(events: &[Event], member: fn(usize) -> Member) -> Result<(), TestCaseError> {
    let mut topology = sealed(3, member);
    topology = topology
        .next()
        .with_bucket(BucketSettings::eventual("single", Replicas::Count(1)))
        .unwrap();
    if member(0).location.data_centre() != member(1).location.data_centre() {
        let per = Replicas::PerDc([("dc0".to_owned(), 1), ("dc1".to_owned(), 2)].into());
        topology = topology
            .next()
            .with_bucket(BucketSettings::eventual("each", per))
            .unwrap();
    }
    for (at, event) in events.iter().enumerate() {
        let Some(after) = next(&topology, event, 10 + at, member) else {
            continue;
        };
        after
            .validate()
            .map_err(|error| TestCaseError::fail(format!("{event:?}: {error}")))?;
        prop_assert_eq!(after.epoch.number, topology.epoch.number + 1);
        for bucket in after.buckets.keys() {
            prop_assert!(
                meet(&topology, &after, *bucket),
                "{:?} parts the sets of bucket {}",
                event,
                bucket
            );
        }
        for partition in after.partition_ids() {
            // The order of nodes within a set does not affect quorums.
            let same = |(id, bucket): (&BucketId, &BucketSettings)| {
                let one = topology
                    .replica_set(partition, &topology.buckets[id])
                    .sets();
                let other = after.replica_set(partition, bucket).sets();
                one.len() == other.len()
                    && one.iter().zip(&other).all(|(one, other)| alike(one, other))
            };
            let stays = topology.moves.get(&partition) == after.moves.get(&partition);
            if !stays && !after.buckets.iter().all(same) {
                prop_assert_eq!(
                    after.changed_at(partition),
                    after.epoch,
                    "{:?} is not marked",
                    partition
                );
            }
        }
        topology = after;
    }
    finish(&mut topology);
    topology.validate().unwrap();
    prop_assert!(!topology.move_plan().is_moving());
    for (partition, bucket) in topology
        .partition_ids()
        .flat_map(|partition| topology.buckets.values().map(move |b| (partition, b)))
    {
        prop_assert!(
            topology
                .placement
                .merged(partition)
                .all(|node| topology.members.contains_key(&node))
        );
        prop_assert!(bucket.earlier.is_empty());
        let there = |name: &str| {
            topology
                .members
                .values()
                .filter(|member| member.location.data_centre() == name)
                .count()
        };
        let expected = match &bucket.n {
            Replicas::Count(n) => topology.members.len().min(usize::from(*n)),
            Replicas::PerDc(n) => n
                .iter()
                .map(|(name, n)| there(name).min(usize::from(*n)))
                .sum(),
        };
        prop_assert_eq!(topology.owners(partition, bucket).len(), expected);
    }
    Ok(())
}

proptest! {
    #[test]
    fn the_sets_of_consecutive_epochs_always_meet_and_every_move_ends(
        events in prop::collection::vec(event(), 0..60),
    ) {
        play(&events, plain)?;
    }

    #[test]
    fn so_they_do_across_data_centres(events in prop::collection::vec(event(), 0..60)) {
        play(&events, member)?;
    }
}
