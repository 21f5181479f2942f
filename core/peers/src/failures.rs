//! Builds the final error of a request that no member has answered, from the errors of all members tried.

use std::collections::BTreeMap;

use ringkeep_base::error::{Detail, Error, ErrorKind, reasons};
use ringkeep_base::ids::{Epoch, NodeNumber};

/// Errors of the members that were tried.
#[derive(Clone, Debug, Default)]
pub(super) struct Failures {
    /// Error of a member that coordinated the request. It lists the replicas that failed.
    coordinated: Option<Error>,
    /// Latest error message of each member.
    members: BTreeMap<String, String>,
    last: Option<Error>,
    /// Newest epoch that a member reported since this was last taken.
    pub(super) newer: Option<Epoch>,
    /// Members that were overloaded, since this was last taken.
    pub(super) refusals: usize,
    /// Whether every failure since this was last taken is permanent, such as a full disk. Retrying
    /// is then pointless.
    pub(super) hopeless: Option<bool>,
}

impl Failures {
    /// Records why a member did not serve the request, and its epoch if that is newer.
    pub(super) fn leaves(&mut self, node: NodeNumber, error: Error, newer: Option<Epoch>) {
        self.newer = self.newer.max(newer);
        if error.kind() == ErrorKind::Overloaded {
            self.refusals += 1;
        }
        let hopeless = !error.retryable() && newer.is_none();
        self.hopeless = Some(hopeless && self.hopeless.unwrap_or(true));
        self.add(node, error);
    }

    fn add(&mut self, node: NodeNumber, error: Error) {
        let name = format!("n{node}");
        let reason = error.message();
        let reason = reason
            .strip_prefix(&name)
            .and_then(|rest| rest.strip_prefix(": "))
            .unwrap_or(reason);
        self.members.insert(name, reason.to_owned());
        if matches!(error.detail(), Detail::Quorum { .. }) {
            self.coordinated = Some(error.clone());
        }
        self.last = Some(error);
    }

    /// Returns the error for the caller.
    pub(super) fn into_error(self) -> Error {
        let Some(last) = self.last else {
            return Error::new(ErrorKind::Timeout, "the deadline passed");
        };
        if !matches!(
            last.kind(),
            ErrorKind::QuorumUnavailable | ErrorKind::Timeout
        ) {
            return last;
        }
        let maybe_applied = last.maybe_applied();
        let error = self.coordinated.unwrap_or_else(|| {
            let text = format!(
                "no member could coordinate the request{}. Check the members with `ringkeep status`",
                reasons(&self.members)
            );
            // Every level needs at least one coordinator.
            let detail = Detail::Quorum { needed: 1, received: 0, replicas: self.members };
            Error::new(last.kind(), text).with_detail(detail)
        });
        let maybe_applied = maybe_applied || error.maybe_applied();
        error.maybe_applied_if(maybe_applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(kind: ErrorKind, text: &str) -> Error {
        Error::new(kind, text)
    }

    #[test]
    fn the_error_of_a_coordinator_goes_before_that_of_an_unreachable_member() {
        let replicas = BTreeMap::from([("n2".to_owned(), "refused".to_owned())]);
        let detail = Detail::Quorum {
            needed: 2,
            received: 1,
            replicas,
        };
        let mut failures = Failures::default();
        failures.add(
            NodeNumber(1),
            failed(ErrorKind::QuorumUnavailable, "r=2 needs 2").with_detail(detail),
        );
        failures.add(
            NodeNumber(2),
            failed(ErrorKind::QuorumUnavailable, "n2: refused"),
        );
        let error = failures.into_error();
        assert!(
            matches!(
                error.detail(),
                Detail::Quorum {
                    needed: 2,
                    received: 1,
                    ..
                }
            ),
            "{error:?}"
        );
    }

    #[test]
    fn every_member_that_was_not_reached_is_named_with_its_reason() {
        let mut failures = Failures::default();
        failures.add(
            NodeNumber(1),
            failed(ErrorKind::QuorumUnavailable, "n1: refused"),
        );
        failures.add(
            NodeNumber(2),
            failed(ErrorKind::Timeout, "n2: too slow").maybe_applied_if(true),
        );
        let error = failures.into_error();
        assert!(
            error
                .message()
                .contains("; n1: refused; n2: too slow. Check the members"),
            "{error}"
        );
        assert!(error.maybe_applied() && error.kind() == ErrorKind::Timeout);
        let Detail::Quorum { replicas, .. } = error.detail() else {
            panic!("{error:?}")
        };
        assert_eq!(replicas.get("n2").map(String::as_str), Some("too slow"));
    }

    #[test]
    fn a_refusal_stays_what_it_is() {
        let mut failures = Failures::default();
        failures.add(
            NodeNumber(1),
            failed(ErrorKind::QuorumUnavailable, "n1: refused"),
        );
        failures.add(NodeNumber(2), failed(ErrorKind::Overloaded, "n2: full"));
        assert_eq!(failures.into_error().kind(), ErrorKind::Overloaded);
    }
}
