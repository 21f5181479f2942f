//! Model checks of the archive: the marks of a strong shard, and the collection of segments. They state the rules
//! themselves, and call no production code. Eventual shards, changes of the owners or buckets, and damaged
//! replicas are not modelled.

mod collection;

mod marks;

use std::hash::Hash;

use stateright::{Checker, HasDiscoveries, Model};

/// Members, batches or segments as bits.
type Set = u8;

fn has(set: Set, index: usize) -> bool {
    set & (1 << index) != 0
}

fn includes(set: Set, subset: Set) -> bool {
    subset & !set == 0
}

fn check<M>(model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync + std::fmt::Debug,
    M::Action: Clone + PartialEq + std::fmt::Debug,
{
    let checker = model.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
    assert!(checker.is_done(), "the model check must visit all states");
}

fn violates<M>(model: M, property: &'static str) -> bool
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync,
    M::Action: Clone + PartialEq,
{
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::AnyOf([property].into()));
    checker.spawn_bfs().join().discovery(property).is_some()
}
