//! Names requests to strong buckets whose outcome is unknown, so that callers can repeat them. A
//! repeated request has the same id, so a leader that has executed it returns the first outcome.
//!
//! A repeated `update` or `transaction` runs its function again, which may lead to other steps. So it
//! first cancels the earlier request. If that was not executed yet, the id then stands for the new
//! steps.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::transactions::{Origin, TransactRequest};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{PartitionId, Time};
use ringkeep_wire::strong::RequestId;

/// The bits of a checksum that contain the partition, if the request was sent with one.
const PARTITION: u64 = 0xffff;

/// Returns the name of a request: five hexadecimal numbers, at most 68 characters.
pub(super) fn name(request: &TransactRequest, origin: &Origin) -> String {
    let Origin { id, seen, .. } = *origin;
    let RequestId { client, slot, number, .. } = id;
    format!("{client:x}-{slot:x}-{number:x}-{:x}-{:x}", seen.0, checksum(request, id, seen))
}

/// Returns the partition in the name of a request that was sent with one.
pub(super) fn partition(name: &str) -> PartitionId {
    let last = name.rsplit('-').next().and_then(|number| u64::from_str_radix(number, 16).ok());
    // `find` refuses other names.
    PartitionId(u16::try_from(last.unwrap_or_default() & PARTITION).unwrap_or_default())
}

/// Decodes a name. The request must have the bucket of the one that was named, and its partition or
/// steps.
///
/// # Errors
/// `InvalidArgument` for the name of another request, or a damaged one.
pub(super) fn find(name: &str, request: &TransactRequest) -> Result<Origin> {
    let numbers: Option<Vec<u64>> = name.split('-').map(|part| u64::from_str_radix(part, 16).ok()).collect();
    if let Some([client, slot, number, seen, sum]) = numbers.as_deref()
        && let (Ok(slot), Ok(number)) = (u32::try_from(*slot), u32::try_from(*number))
    {
        let (id, seen) = (RequestId { token: 0, client: *client, slot, number }, Time(*seen));
        if checksum(request, id, seen) == *sum {
            let (again, seen) = (request.canceled.is_none(), request.canceled.unwrap_or(seen));
            return Ok(Origin { id, again, seen });
        }
    }
    Err(Error::invalid("retry belongs to another call: repeat the call that failed, with the same arguments"))
}

fn checksum(request: &TransactRequest, id: RequestId, seen: Time) -> u64 {
    let mut hasher = DefaultHasher::new();
    let Some(partition) = request.partition else {
        (request.bucket, &request.steps, id, seen).hash(&mut hasher);
        return hasher.finish();
    };
    (request.bucket, partition, id, seen).hash(&mut hasher);
    hasher.finish() & !PARTITION | u64::from(partition.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::env::Env;
    use ringkeep_base::ids::{BucketId, TraceId};
    use ringkeep_wire::Expiry;
    use ringkeep_wire::strong::Step;

    #[tokio::test]
    async fn a_name_is_refused_for_another_call() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let add = |bucket, by| {
            let steps = vec![Step::Add { key: "n".into(), expires: Expiry::Bucket, by }];
            let deadline = env.deadline(std::time::Duration::from_secs(1));
            TransactRequest::new(BucketId(bucket), steps, deadline, TraceId::default())
        };
        let id = RequestId { token: 0, client: u64::MAX, slot: u32::MAX, number: u32::MAX };
        let origin = Origin { id, again: false, seen: Time(u64::MAX >> 1) };
        let name = name(&add(1, 5), &origin);
        assert!(name.len() <= 68, "{name}");
        let found = find(&name, &add(1, 5)).unwrap();
        assert_eq!((found.id, found.again, found.seen), (id, true, origin.seen));
        assert!(find(&name, &add(1, 6)).is_err(), "another step");
        assert!(find(&name, &add(2, 5)).is_err(), "another bucket");
        assert!(find(&name.replacen('f', "e", 1), &add(1, 5)).is_err(), "damaged");
        assert!(find("", &add(1, 5)).is_err());
    }

    #[tokio::test]
    async fn a_name_with_a_partition_allows_other_steps() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let commit = |bucket, partition, key: &'static str| {
            let steps = vec![Step::Delete { key: key.into() }];
            let deadline = env.deadline(std::time::Duration::from_secs(1));
            let new = TransactRequest::new(BucketId(bucket), steps, deadline, TraceId::default());
            TransactRequest { partition: Some(PartitionId(partition)), ..new }
        };
        let id = RequestId { token: 0, client: 1, slot: 2, number: 3 };
        let name = name(&commit(1, 700, "a"), &Origin { id, again: true, seen: Time(4) });
        assert_eq!(partition(&name), PartitionId(700));
        let repeated = TransactRequest { canceled: Some(Time(9)), ..commit(1, 700, "b") };
        let found = find(&name, &repeated).unwrap();
        assert_eq!((found.id, found.again, found.seen), (id, false, Time(9)));
        assert!(find(&name, &commit(2, 700, "a")).is_err(), "another bucket");
        assert!(find(&name, &commit(1, 701, "a")).is_err(), "another partition");
        assert!(find(&name, &TransactRequest { partition: None, ..commit(1, 700, "a") }).is_err());
    }
}
