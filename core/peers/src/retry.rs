//! Names requests to strong buckets whose outcome is unknown, so that callers can repeat them. A
//! repeated request has the same id, so a leader that has executed it returns the first outcome.
//!
//! A repeated `update` or `transaction` runs its function again, which may lead to other commands. So it
//! first cancels the earlier request. If that was not executed yet, the id then stands for the new
//! commands.
//!
//! A name is valid only in its cluster. One that was restored from the archive may have the effect of a request, but
//! never has its outcome.

use std::hash::{Hash, Hasher};

use siphasher::sip::SipHasher13;

use super::transactions::TransactRequest;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{ClusterId, PartitionId, Time};
use ringkeep_commands::{Call, Command};
use ringkeep_wire::strong::{RequestId, Transaction};

/// The bits of a checksum that contain the partition, if the request is replaceable.
const PARTITION: u64 = 0xffff;
/// The bits that contain a hash of the key, with `Naming::Key`.
const KEY: u64 = 0xff_ffff << 16;

/// The part of a request that its name covers, and that a repetition must share. Unless that is the commands, the
/// request is *replaceable*: it can be canceled, and then be repeated with other commands.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Naming {
    /// All commands.
    Commands,
    /// The only key, as in an `update`.
    Key,
    /// The partition, as in a `transaction`.
    Partition,
}

/// Returns the name of a request: five hexadecimal numbers, at most 68 characters.
pub(super) fn name(
    cluster: ClusterId,
    request: &TransactRequest,
    transaction: &Transaction,
) -> String {
    let Transaction { id, seen, .. } = *transaction;
    let RequestId {
        client,
        slot,
        number,
        ..
    } = id;
    format!(
        "{client:x}-{slot:x}-{number:x}-{:x}-{:x}",
        seen.0,
        checksum(cluster, request, transaction)
    )
}

/// Returns the partition in the name of a replaceable request.
pub(super) fn partition(name: &str) -> PartitionId {
    let last = name
        .rsplit('-')
        .next()
        .and_then(|number| u64::from_str_radix(number, 16).ok());
    // `restore` refuses other names.
    PartitionId(u16::try_from(last.unwrap_or_default() & PARTITION).unwrap_or_default())
}

/// Gives a transaction the id and the time in a name. It must have the cluster and the bucket of the one that was
/// named, and what its [`Naming`] says.
///
/// # Errors
/// `InvalidArgument` for the name of another request, or a damaged one.
pub(super) fn restore(
    name: &str,
    cluster: ClusterId,
    request: &TransactRequest,
    transaction: &mut Transaction,
) -> Result<()> {
    let numbers: Option<Vec<u64>> = name
        .split('-')
        .map(|part| u64::from_str_radix(part, 16).ok())
        .collect();
    if let Some([client, slot, number, seen, sum]) = numbers.as_deref()
        && let (Ok(slot), Ok(number)) = (u32::try_from(*slot), u32::try_from(*number))
    {
        transaction.id = RequestId {
            token: 0,
            client: *client,
            slot,
            number,
        };
        transaction.seen = Time(*seen);
        // A cancellation has no key. The read that follows it has.
        let is_cancellation = transaction
            .calls
            .iter()
            .any(|call| call.command == Command::Cancel);
        let unknown = if is_cancellation && request.naming == Naming::Key {
            KEY
        } else {
            0
        };
        // Setting the unknown bits on both sides leaves them out of the comparison.
        if checksum(cluster, request, transaction) | unknown == *sum | unknown {
            transaction.again = request.canceled.is_none();
            transaction.seen = request.canceled.unwrap_or(Time(*seen));
            return Ok(());
        }
    }
    Err(Error::invalid(
        "retry belongs to another call: repeat the call that failed, with the same arguments. If the cluster \
        was restored from its archive since, read the key to find out whether that call was carried out",
    ))
}

/// The last number of a name. For a replaceable request, the bits `PARTITION` and `KEY` replace parts of the hash.
fn checksum(
    cluster: ClusterId,
    request: &TransactRequest,
    Transaction {
        partition,
        id,
        seen,
        calls,
        ..
    }: &Transaction,
) -> u64 {
    if request.naming == Naming::Commands {
        return hash((cluster, request.bucket, calls, id, seen));
    }
    let mut sum = hash((cluster, request.bucket, request.naming, partition, id, seen));
    if request.naming == Naming::Key {
        sum = sum & !KEY | hash(calls.first().map(Call::key)) & KEY;
    }
    sum & !PARTITION | u64::from(partition.0)
}

fn hash(value: impl Hash) -> u64 {
    // The hasher of the standard library may change with the compiler.
    let mut hasher = SipHasher13::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::env::Env;
    use ringkeep_base::ids::{BucketId, TraceId};
    use ringkeep_ring::shard::ShardId;

    const CLUSTER: ClusterId = ClusterId([1; 16]);

    fn delete(bucket: u32, partition: u16, key: &'static str) -> TransactRequest {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let shard = ShardId {
            partition: PartitionId(partition),
            bucket: BucketId(bucket),
        };
        TransactRequest::new(
            shard,
            [Call::delete(key)],
            env.deadline(std::time::Duration::ZERO),
            TraceId::default(),
        )
    }

    fn named(request: &TransactRequest, id: RequestId, seen: Time) -> String {
        name(
            CLUSTER,
            request,
            &Transaction {
                id,
                seen,
                ..request.transactions[0].clone()
            },
        )
    }

    fn find(name: &str, request: &TransactRequest) -> Result<(RequestId, bool, Time)> {
        let mut found = request.transactions[0].clone();
        restore(name, CLUSTER, request, &mut found).map(|()| (found.id, found.again, found.seen))
    }

    #[tokio::test]
    async fn a_name_is_refused_for_another_call() {
        let id = RequestId {
            token: 0,
            client: u64::MAX,
            slot: u32::MAX,
            number: u32::MAX,
        };
        let name = named(&delete(1, 0, "a"), id, Time(u64::MAX >> 1));
        assert!(name.len() <= 68, "{name}");
        assert_eq!(
            find(&name, &delete(1, 0, "a")).unwrap(),
            (id, true, Time(u64::MAX >> 1))
        );
        assert!(find(&name, &delete(1, 0, "b")).is_err(), "another command");
        assert!(find(&name, &delete(2, 0, "a")).is_err(), "another bucket");
        assert!(
            find(&name.replacen('f', "e", 1), &delete(1, 0, "a")).is_err(),
            "damaged"
        );
        assert!(find("", &delete(1, 0, "a")).is_err());
    }

    #[tokio::test]
    async fn a_name_is_refused_in_another_cluster() {
        for naming in [Naming::Commands, Naming::Key, Naming::Partition] {
            let request = TransactRequest {
                naming,
                ..delete(1, 0, "a")
            };
            let name = named(&request, RequestId::default(), Time(4));
            assert!(find(&name, &request).is_ok());
            let mut repeated = request.transactions[0].clone();
            assert!(restore(&name, ClusterId([2; 16]), &request, &mut repeated).is_err());
        }
    }

    #[tokio::test]
    async fn the_name_of_a_replaceable_request_allows_other_commands() {
        let commit = |bucket, partition, key| TransactRequest {
            naming: Naming::Partition,
            ..delete(bucket, partition, key)
        };
        let id = RequestId {
            token: 0,
            client: 1,
            slot: 2,
            number: 3,
        };
        let name = named(&commit(1, 700, "a"), id, Time(4));
        assert_eq!(partition(&name), PartitionId(700));
        let repeated = TransactRequest {
            canceled: Some(Time(9)),
            ..commit(1, 700, "b")
        };
        assert_eq!(find(&name, &repeated).unwrap(), (id, false, Time(9)));
        assert!(find(&name, &commit(2, 700, "a")).is_err(), "another bucket");
        assert!(
            find(&name, &commit(1, 701, "a")).is_err(),
            "another partition"
        );
        assert!(find(&name, &delete(1, 700, "a")).is_err());
    }
}
