//! Samples of the Merkle messages: fixed ones for golden bytes, random ones for round trips.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::merkle::{MerkleRequest, MerkleResponse, Regions, Root, RootState, TreeRoot};
use ringkeep_base::ids::{BucketId, Epoch, NodeNumber, PartitionId, Time};

const SUM: u128 = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// One named request of every kind.
pub(super) fn requests(epoch: Epoch) -> Vec<(&'static str, MerkleRequest)> {
    let partition = PartitionId(258);
    let bucket = BucketId(7);
    let from = NodeNumber(3);
    let regions = Regions {
        partition,
        bucket,
        bits: 4,
        indexes: vec![1, 15],
    };
    let roots = vec![
        Root {
            partition,
            counts: true,
            sum: SUM,
        },
        Root {
            partition: PartitionId(259),
            counts: false,
            sum: 0,
        },
    ];
    vec![
        ("roots", MerkleRequest::Roots { epoch, from, roots }),
        ("trees", MerkleRequest::Trees { epoch, partition }),
        (
            "sums",
            MerkleRequest::Sums {
                epoch,
                regions: regions.clone(),
                parts_bits: 8,
            },
        ),
        (
            "leaves",
            MerkleRequest::Leaves {
                epoch,
                regions,
                after: bytes("user:1"),
            },
        ),
        (
            "records",
            MerkleRequest::Records {
                epoch,
                partition,
                bucket,
                bytes_max: 1 << 20,
                keys: vec![bytes("a"), bytes("user:1")],
            },
        ),
    ]
}

/// At least one named response of every kind.
pub(super) fn responses() -> Vec<(&'static str, MerkleResponse)> {
    let state = |equal, known, counts| RootState {
        equal,
        known,
        counts,
    };
    let tree = TreeRoot {
        bucket: BucketId(7),
        bits: 9,
        keys: 1_000,
        sum: SUM,
    };
    let states = vec![
        state(true, true, true),
        state(false, true, false),
        state(false, false, true),
    ];
    vec![
        (
            "roots",
            MerkleResponse::Roots {
                now: Time(99 << 16),
                states,
            },
        ),
        (
            "trees",
            MerkleResponse::Trees {
                counts: true,
                trees: Some(vec![tree]),
            },
        ),
        (
            "no trees",
            MerkleResponse::Trees {
                counts: false,
                trees: None,
            },
        ),
        (
            "sums",
            MerkleResponse::Sums {
                counts: true,
                sums: Some(vec![1, u64::MAX]),
            },
        ),
        (
            "no sums",
            MerkleResponse::Sums {
                counts: true,
                sums: None,
            },
        ),
        (
            "leaves",
            MerkleResponse::Leaves {
                counts: true,
                until: bytes("user:9"),
                keys: vec![(bytes("user:1"), SUM)],
            },
        ),
    ]
}

fn any_key(random: &mut SmallRng) -> Bytes {
    let length = random.random_range(0..40);
    (0..length).map(|_| random.random::<u8>()).collect()
}

fn list<T>(random: &mut SmallRng, item: impl Fn(&mut SmallRng) -> T) -> Vec<T> {
    (0..random.random_range(0..8))
        .map(|_| item(random))
        .collect()
}

/// Returns a random request.
pub(super) fn any_request(epoch: Epoch, seed: u64) -> MerkleRequest {
    let random = &mut SmallRng::seed_from_u64(seed);
    let from = NodeNumber(random.random());
    let partition = PartitionId(random.random());
    let bucket = BucketId(random.random());
    let regions = Regions {
        partition,
        bucket,
        bits: random.random(),
        indexes: list(random, RngExt::random),
    };
    match random.random_range(0..5) {
        0 => MerkleRequest::Roots {
            epoch,
            from,
            roots: list(random, |random| Root {
                partition: PartitionId(random.random()),
                counts: random.random(),
                sum: random.random(),
            }),
        },
        1 => MerkleRequest::Trees { epoch, partition },
        2 => MerkleRequest::Sums {
            epoch,
            regions,
            parts_bits: random.random(),
        },
        3 => MerkleRequest::Leaves {
            epoch,
            regions,
            after: any_key(random),
        },
        _ => MerkleRequest::Records {
            epoch,
            partition,
            bucket,
            bytes_max: random.random(),
            keys: list(random, any_key),
        },
    }
}

/// Returns a random response.
pub(super) fn any_response(seed: u64) -> MerkleResponse {
    let random = &mut SmallRng::seed_from_u64(seed);
    let counts = random.random();
    match random.random_range(0..4) {
        0 => MerkleResponse::Roots {
            now: Time(random.random_range(0..Time::LIMIT.0)),
            states: list(random, |random| RootState {
                equal: random.random(),
                known: random.random(),
                counts: random.random(),
            }),
        },
        1 => MerkleResponse::Trees {
            counts,
            trees: random.random::<bool>().then(|| {
                list(random, |random| TreeRoot {
                    bucket: BucketId(random.random()),
                    bits: random.random(),
                    keys: random.random(),
                    sum: random.random(),
                })
            }),
        },
        2 => MerkleResponse::Sums {
            counts,
            sums: random
                .random::<bool>()
                .then(|| list(random, RngExt::random)),
        },
        _ => MerkleResponse::Leaves {
            counts,
            until: any_key(random),
            keys: list(random, |random| (any_key(random), random.random())),
        },
    }
}
