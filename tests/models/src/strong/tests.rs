//! Searches that must find no violation, and flaws that must be detected. Small searches run in
//! every test.

use super::history::Op::{Create, Delete, PutA, Read, Swap};
use super::world::{ABANDONED, FIVE, LEARNER, MOVE, MOVE_OF_TWO, PLAIN, Stage, THREE, TWO, World};
use super::{EXPLAINED, Flaw};
use stateright::{Checker, HasDiscoveries, Model};

/// Replicas catch up in pages, and one disk is damaged.
const COPYING: World = World {
    damages: 1,
    copies: true,
    ..PLAIN
};
const POWER_LOSS: World = World { power: 1, ..PLAIN };
/// The leaving owner and its replacement both start elections.
const MOVING: World = World {
    stages: MOVE,
    candidates: 0b01100,
    ..PLAIN
};
/// The new owner begins as a learner.
const LEARNING: World = World {
    stages: LEARNER,
    first_stage: 2,
    elections: 3,
    ..MOVING
};
/// Two of five owners are removed. Other nodes may not know it yet.
const REMOVAL: World = World {
    stages: &[
        FIVE,
        Stage {
            removed: 0b11000,
            ..FIVE
        },
    ],
    first_stage: 1,
    ..PLAIN
};

/// One of two owners is removed, and the other one knows it.
const REMOVAL_OF_TWO: World = World {
    stages: &[
        TWO,
        Stage {
            removed: 0b00010,
            ..TWO
        },
    ],
    ..PLAIN
};

/// One of three owners is removed, and one disk is damaged.
const REMOVAL_AND_DAMAGE: World = World {
    stages: &[
        THREE,
        Stage {
            removed: 0b00100,
            ..THREE
        },
    ],
    damages: 1,
    ..PLAIN
};

const LEASED: World = World { leases: 1, ..PLAIN };
/// The leaving owner holds a lease.
const LEASED_MOVE: World = World {
    leases: 1,
    holders: 0b00100,
    ..MOVING
};
/// Requests may begin at any of the three owners.
const SENDING: World = World {
    senders: 0b00111,
    ..PLAIN
};

/// Searches every state without a flaw.
fn exhausts(world: World) {
    let checker = world.checker().spawn_bfs().join();
    checker.assert_properties();
    assert!(checker.is_done(), "the model check must visit all states");
    println!("{} states", checker.unique_state_count());
}

#[test]
fn answers_fit_one_order_after_elections() {
    exhausts(World {
        ops: &[Create, PutA, Read],
        elections: 3,
        ..PLAIN
    });
}

#[test]
fn answers_fit_one_order_if_requests_are_repeated() {
    exhausts(World {
        ops: &[Create, Swap, Read],
        repeats: 1,
        ..PLAIN
    });
}

#[test]
fn answers_fit_one_order_if_a_disk_is_damaged() {
    exhausts(COPYING);
}

#[test]
fn answers_fit_one_order_if_another_leader_continues_a_catch_up() {
    exhausts(World {
        elections: 3,
        damages: 0,
        ..COPYING
    });
}

#[test]
fn answers_fit_one_order_if_a_node_loses_power() {
    exhausts(POWER_LOSS);
}

#[test]
fn answers_fit_one_order_with_sync_even_if_all_nodes_lose_power() {
    exhausts(World {
        power: 3,
        synced: true,
        ..PLAIN
    });
}

#[test]
fn answers_fit_one_order_while_an_owner_is_replaced() {
    exhausts(MOVING);
}

#[test]
fn answers_fit_one_order_if_a_new_owner_begins_as_a_learner() {
    exhausts(World {
        elections: 2,
        ..LEARNING
    });
}

#[test]
fn answers_fit_one_order_if_a_move_is_abandoned() {
    exhausts(World {
        stages: ABANDONED,
        ..MOVING
    });
}

#[test]
fn answers_fit_one_order_if_one_of_two_owners_is_damaged() {
    exhausts(World {
        stages: &[TWO],
        elections: 3,
        ..COPYING
    });
    exhausts(World {
        stages: MOVE_OF_TWO,
        damages: 1,
        ..PLAIN
    });
}

#[test]
fn answers_fit_one_order_after_an_owner_was_removed() {
    exhausts(REMOVAL_AND_DAMAGE);
    exhausts(REMOVAL_OF_TWO);
}

#[test]
fn local_reads_fit_one_order_after_elections() {
    exhausts(LEASED);
    exhausts(World {
        ops: &[Create, Read, Read],
        elections: 1,
        ..LEASED
    });
    exhausts(World {
        stages: &[TWO],
        elections: 3,
        ..LEASED
    });
}

#[test]
fn local_reads_fit_one_order_during_catch_ups() {
    exhausts(World {
        copies: true,
        ..LEASED
    });
}

#[test]
fn local_reads_fit_one_order_while_owners_change() {
    exhausts(LEASED_MOVE);
}

#[test]
fn answers_fit_one_order_if_senders_count() {
    exhausts(SENDING);
    exhausts(World {
        elections: 1,
        leases: 1,
        power: 1,
        synced: true,
        ..SENDING
    });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn local_reads_fit_one_order_in_larger_searches() {
    exhausts(World {
        power: 1,
        synced: true,
        ..LEASED
    });
    exhausts(World {
        ops: &[Create, Read, Read],
        ..LEASED
    });
    exhausts(World {
        stages: &[
            THREE,
            Stage {
                removed: 0b00100,
                ..THREE
            },
        ],
        ..LEASED
    });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn senders_count_in_larger_searches() {
    exhausts(World {
        ops: &[Create, Read, Read],
        ..SENDING
    });
    exhausts(World {
        elections: 4,
        candidates: 0b00011,
        senders: 0b00100,
        ..PLAIN
    });
    exhausts(World {
        leases: 1,
        ..SENDING
    });
    exhausts(World {
        power: 1,
        ..SENDING
    });
    exhausts(World {
        power: 1,
        synced: true,
        ..SENDING
    });
    exhausts(World {
        senders: 0b00011,
        ..MOVING
    });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn answers_fit_one_order_for_all_operations() {
    exhausts(World {
        ops: &[Create, PutA, Delete, Read],
        elections: 3,
        ..PLAIN
    });
    exhausts(World {
        ops: &[Create, Swap, Read],
        elections: 3,
        repeats: 1,
        ..PLAIN
    });
    exhausts(World {
        ops: &[Create, Create, Delete, Read],
        repeats: 1,
        ..PLAIN
    });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn answers_fit_one_order_after_damage_and_power_failures() {
    exhausts(World {
        ops: &[Create, PutA, Read],
        damages: 2,
        ..COPYING
    });
    exhausts(World {
        elections: 3,
        power: 1,
        ..COPYING
    });
    exhausts(World {
        elections: 3,
        power: 2,
        ..PLAIN
    });
    exhausts(World {
        elections: 3,
        power: 3,
        synced: true,
        ..PLAIN
    });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn answers_fit_one_order_during_moves() {
    exhausts(World {
        ops: &[Create, PutA, Read],
        ..MOVING
    });
    exhausts(World {
        candidates: PLAIN.candidates,
        damages: 1,
        ..MOVING
    });
    exhausts(World {
        stages: ABANDONED,
        damages: 1,
        ..MOVING
    });
    exhausts(World {
        copies: true,
        ..MOVING
    });
    exhausts(LEARNING);
    exhausts(World {
        candidates: 0b01000,
        power: 1,
        ..MOVING
    });
}

#[test]
#[ignore = "takes minutes: scripts/soak models runs it"]
fn answers_fit_one_order_with_more_owners() {
    exhausts(World {
        damages: 1,
        stages: &[Stage {
            present: 0b01111,
            ..THREE
        }],
        ..PLAIN
    });
    exhausts(World {
        ops: &[Create, PutA, Read],
        stages: &[FIVE],
        ..PLAIN
    });
    exhausts(REMOVAL);
    let stages = &[
        Stage {
            present: 0b01111,
            ..THREE
        },
        Stage {
            present: 0b01111,
            removed: 0b01000,
            ..THREE
        },
    ];
    exhausts(World {
        stages,
        first_stage: 1,
        ..PLAIN
    });
}

/// Checks that a search with this flaw finds answers that are not linearizable.
fn is_seen(flaw: Flaw, world: World) {
    let world = World { flaw, ..world };
    let checker = world
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_dfs()
        .join();
    assert!(
        checker.discovery(EXPLAINED).is_some(),
        "the checker did not find {flaw:?}"
    );
}

#[test]
fn a_skipped_batch_is_seen() {
    is_seen(
        Flaw::SkipsBatches,
        World {
            ops: &[Create, PutA, Read],
            ..PLAIN
        },
    );
}

#[test]
fn a_forgotten_order_of_leaders_is_seen() {
    is_seen(Flaw::FollowsOldLeaders, PLAIN);
    is_seen(
        Flaw::ForgetsPromise,
        World {
            ops: &[Create, Create, Read],
            damages: 1,
            ..PLAIN
        },
    );
    is_seen(Flaw::TermOutlivesRestart, POWER_LOSS);
}

#[test]
fn a_leader_that_lacks_committed_batches_is_seen() {
    is_seen(Flaw::AnyoneLeads, PLAIN);
    is_seen(
        Flaw::DamagedCandidateLeads,
        World {
            damages: 1,
            ..PLAIN
        },
    );
}

#[test]
fn a_leader_without_a_first_batch_is_seen() {
    let ops = &[Create, PutA, Read, Read];
    is_seen(
        Flaw::NoFirstBatch,
        World {
            ops,
            elections: 4,
            candidates: 0b00011,
            ..PLAIN
        },
    );
}

#[test]
fn a_read_that_waits_for_too_little_is_seen() {
    is_seen(Flaw::ReadsUnconfirmed, PLAIN);
    is_seen(Flaw::OldConfirmations, PLAIN);
    is_seen(Flaw::ConfirmsAnyTerm, PLAIN);
    is_seen(
        Flaw::ReadsUncommitted,
        World {
            ops: &[Create, Read, Read],
            ..PLAIN
        },
    );
}

#[test]
fn an_update_with_the_wrong_keys_is_seen() {
    is_seen(
        Flaw::DivergedKeysStay,
        World {
            ops: &[Create, PutA, Read],
            elections: 3,
            ..PLAIN
        },
    );
    is_seen(
        Flaw::EndsEarly,
        World {
            ops: &[PutA, Swap, Read],
            ..PLAIN
        },
    );
}

#[test]
fn a_request_that_is_executed_twice_is_seen() {
    is_seen(
        Flaw::ForgetsRepeats,
        World {
            ops: &[Create, Swap, Read],
            repeats: 1,
            ..PLAIN
        },
    );
    is_seen(
        Flaw::ForgetsRefusals,
        World {
            ops: &[Create, Create, Delete, Read],
            repeats: 1,
            ..PLAIN
        },
    );
}

#[test]
fn a_copy_that_is_used_although_it_must_not_be_is_seen() {
    is_seen(Flaw::AdoptsPartOfACopy, COPYING);
    is_seen(
        Flaw::PartialReplicasLead,
        World {
            damages: 0,
            ..COPYING
        },
    );
    is_seen(
        Flaw::PartialReplicasForget,
        World {
            ops: &[Create, PutA, Read],
            damages: 0,
            ..COPYING
        },
    );
    is_seen(
        Flaw::UncommittedPagesStay,
        World {
            elections: 3,
            damages: 0,
            ..COPYING
        },
    );
    is_seen(Flaw::CopyOutlivesDamage, COPYING);
}

#[test]
fn a_replica_that_counts_although_it_lost_batches_is_seen() {
    is_seen(Flaw::DoubtedCounts, POWER_LOSS);
    is_seen(Flaw::PartEndsDoubt, POWER_LOSS);
    is_seen(
        Flaw::AcknowledgesUnsynced,
        World {
            synced: true,
            ..POWER_LOSS
        },
    );
    is_seen(
        Flaw::MajorityLosesPower,
        World {
            candidates: 0b00001,
            power: 2,
            ..PLAIN
        },
    );
}

#[test]
fn next_owners_that_take_over_too_early_are_seen() {
    is_seen(Flaw::MovesEarly, MOVING);
    is_seen(Flaw::OldLeadersAgree, MOVING);
    is_seen(Flaw::UnawareOwnersAgree, MOVING);
    is_seen(Flaw::LearnersTakeOver, LEARNING);
    is_seen(Flaw::LearnersOfUnusedShards, LEARNING);
}

#[test]
fn owners_that_decide_apart_during_a_move_are_seen() {
    is_seen(Flaw::OneSetCommits, MOVING);
    is_seen(Flaw::FormerOwnersVote, MOVING);
    is_seen(Flaw::DropsLate, MOVING);
}

#[test]
fn owners_that_decide_apart_after_a_removal_are_seen() {
    is_seen(Flaw::RestElects, REMOVAL);
    is_seen(Flaw::FollowsRemoved, REMOVAL_OF_TWO);
    is_seen(Flaw::VotesUnaware, REMOVAL);
    is_seen(Flaw::DamagedReplicasVote, REMOVAL_AND_DAMAGE);
}

#[test]
fn a_commit_that_a_holder_misses_is_seen() {
    is_seen(Flaw::CommitsWithoutHolder, LEASED);
    is_seen(Flaw::VotesNameNoHolders, LEASED);
    is_seen(
        Flaw::RestartForgetsLeases,
        World {
            power: 1,
            synced: true,
            ..LEASED
        },
    );
    is_seen(Flaw::HolderOutlastsGrantors, LEASED);
}

#[test]
fn a_lease_with_the_wrong_grants_is_seen() {
    is_seen(Flaw::GrantsInLaterTerms, LEASED);
    is_seen(Flaw::LeaderAloneGrants, LEASED);
    is_seen(Flaw::LeaseWithoutLeader, LEASED);
    is_seen(Flaw::LeasesOfJointTerms, LEASED_MOVE);
    is_seen(Flaw::UnusedReplicasGrant, LEASED_MOVE);
}

#[test]
fn a_holder_that_reads_too_much_is_seen() {
    is_seen(Flaw::HolderLacksBatches, LEASED);
    is_seen(Flaw::LeaseOutlivesTerm, LEASED);
    is_seen(
        Flaw::HolderReadsUncommitted,
        World {
            ops: &[Create, Read, Read],
            ..LEASED
        },
    );
    is_seen(
        Flaw::PartialHolderReads,
        World {
            copies: true,
            ..LEASED
        },
    );
}

#[test]
fn a_sender_that_counts_for_too_much_is_seen() {
    is_seen(Flaw::SenderOfAnyTerm, SENDING);
    is_seen(
        Flaw::SenderConfirmsOthers,
        World {
            ops: &[Create, Read, Read],
            ..SENDING
        },
    );
    is_seen(Flaw::SenderLacksBatch, SENDING);
    is_seen(Flaw::SenderIgnoresLaterTerms, SENDING);
    is_seen(
        Flaw::AnswersEarlyUnsynced,
        World {
            power: 1,
            synced: true,
            ..SENDING
        },
    );
    is_seen(
        Flaw::AnswersEarlyDespiteLease,
        World {
            elections: 1,
            leases: 1,
            ..SENDING
        },
    );
}
