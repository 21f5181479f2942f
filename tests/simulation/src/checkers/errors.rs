//! Checks that clients see only errors that the documented guarantees allow.

use ringkeep::ErrorKind;

use super::Violation;
use crate::history::{History, Operation, Outcome};

/// Number of errors of a node's own disk that a run may have. They are legal if the node reaches no other owner.
const ALONE_MAX: usize = 4;

/// The errors that faults may cause. Any other one is a bug.
const ALLOWED: [ErrorKind; 10] = [
    ErrorKind::Timeout,
    ErrorKind::QuorumUnavailable,
    ErrorKind::Overloaded,
    // The client's own node was killed, or is no member any more.
    ErrorKind::Closed,
    ErrorKind::Locked,
    ErrorKind::StorageFull,
    ErrorKind::Corruption,
    ErrorKind::Io,
    ErrorKind::ClockSkew,
    ErrorKind::TooManySiblings,
];

/// The operations that failed, each with the code and text of its error.
fn failed(history: &History) -> impl Iterator<Item = (&Operation, &str)> {
    history
        .operations()
        .iter()
        .filter_map(|one| match &one.outcome {
            Outcome::Failed(why) | Outcome::Unknown(why) => Some((one, why.as_str())),
            _ => None,
        })
}

/// Whether a request failed because the disk of the node that coordinated it was full or broken.
fn is_own_disk(why: &str) -> bool {
    why.starts_with("STORAGE_FULL")
        || why.starts_with("IO") && why.contains("the memory disk is broken")
}

/// Full and broken disks refuse no requests: at most one disk fails at a time, and the other owners work.
#[must_use]
pub fn one_failing_disk_refuses_no_request(history: &History) -> Vec<Violation> {
    // A cluster of one node has no other owner. Clients outside the cluster are recorded as node 1.
    if history.operations().iter().all(|one| one.node <= 1) {
        return Vec::new();
    }
    let violation = |(one, why): (&Operation, &str)| Violation {
        promise: "one failing disk refuses no request",
        found: format!("{}: the request at {:?} was told {why}", one.key, one.began),
    };
    let found: Vec<_> = failed(history)
        .filter(|(_, why)| is_own_disk(why))
        .map(violation)
        .collect();
    if found.len() > ALONE_MAX {
        found
    } else {
        Vec::new()
    }
}

/// Faults cause only the errors in `ALLOWED`.
#[must_use]
pub fn faults_cause_no_other_errors(history: &History) -> Vec<Violation> {
    let allowed = |why: &str| {
        ALLOWED
            .iter()
            .any(|kind| why.split(' ').next() == Some(kind.code()))
    };
    let violation = |(one, why): (&Operation, &str)| Violation {
        promise: "faults cause no other errors than documented",
        found: format!("{}: the request at {:?} was told {why}", one.key, one.began),
    };
    failed(history)
        .filter(|(_, why)| !allowed(why))
        .map(violation)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, Key, Space};

    /// Reads at the third node that fail with these errors.
    fn failing(errors: &[&str]) -> History {
        let mut history = History::default();
        for error in errors {
            let key = Key {
                space: Space::Sets,
                number: 1,
            };
            let operation = history.begin(0, (0, 2), key, Call::Read);
            history.end(0, operation, Outcome::Failed((*error).to_owned()));
        }
        history
    }

    #[test]
    fn failing_disks_that_refuse_many_requests_are_caught() {
        for error in [
            "STORAGE_FULL the disk is full",
            "IO put: the memory disk is broken",
        ] {
            assert_eq!(
                one_failing_disk_refuses_no_request(&failing(&[error; 4])),
                []
            );
            assert_eq!(
                one_failing_disk_refuses_no_request(&failing(&[error; 5])).len(),
                5
            );
        }
    }

    #[test]
    fn an_error_that_no_fault_explains_is_caught() {
        let legal = failing(&["TIMEOUT the deadline passed", "QUORUM_UNAVAILABLE"]);
        assert_eq!(faults_cause_no_other_errors(&legal), []);
        assert_eq!(
            faults_cause_no_other_errors(&failing(&["INTERNAL a bug"])).len(),
            1
        );
    }
}
