//! Admin operations in requests to members: their name, and their arguments as JSON.

use super::control::StartTask;
use ringkeep_base::error::{Error, Result};
use ringkeep_ring::AdminOperation;

impl TryFrom<&AdminOperation> for StartTask {
    type Error = Error;

    fn try_from(operation: &AdminOperation) -> Result<Self> {
        operation.check_remote()?;
        let operation =
            serde_json::to_string(operation).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self {
            operation,
            epoch: None,
        })
    }
}

impl TryFrom<&StartTask> for AdminOperation {
    type Error = Error;

    fn try_from(message: &StartTask) -> Result<Self> {
        let operation: Self = serde_json::from_str(&message.operation)
            .map_err(|error| Error::invalid(error.to_string()))?;
        operation.check_remote()?;
        Ok(operation)
    }
}

#[cfg(test)]
mod tests {
    use ringkeep_base::error::ErrorKind;
    use ringkeep_ring::{Level, Replicas};
    use serde_json::json;

    use super::*;
    use ringkeep_ring::{BucketChanges, BucketSettings, Location};

    #[test]
    fn every_operation_arrives_unchanged_under_its_name() {
        let name = || "carts".to_owned();
        let node_id = || "k3v9".to_owned();
        let changes = BucketChanges {
            w: Some(Level::Count(2)),
            ttl_ms: Some(0),
            ..BucketChanges::default()
        };
        for operation in [
            AdminOperation::CreateBucket(BucketSettings::eventual("carts", Replicas::Count(2))),
            AdminOperation::AlterBucket {
                name: name(),
                changes,
            },
            AdminOperation::AlterMember {
                node_id: node_id(),
                capacity: Some(2.5),
                location: Some(Location::parse("eu/a").unwrap()),
            },
            AdminOperation::Recover {},
            AdminOperation::FinishUpgrade {},
            AdminOperation::WaitArchived { age_ms: 0 },
            AdminOperation::Repair { bucket: None },
            AdminOperation::Compare {
                bucket: Some(name()),
            },
            AdminOperation::DropBucket { name: name() },
            AdminOperation::Sweep { bucket: 7 },
            AdminOperation::Leave {
                node_id: Some(node_id()),
            },
            AdminOperation::Remove {
                node_id: node_id(),
                force: true,
            },
        ] {
            let message = StartTask::try_from(&operation).unwrap();
            assert!(
                message
                    .operation
                    .starts_with(&format!("{{\"{}\":", operation.kind())),
                "{message:?}"
            );
            assert_eq!(AdminOperation::try_from(&message).unwrap(), operation);
        }
    }

    #[test]
    fn a_node_starts_its_own_operations_for_no_other() {
        for operation in [
            r#"{"leave":{}}"#,
            r#"{"backup":{"target":"/there"}}"#,
            r#"{"restore":{"source":"file:///there"}}"#,
        ] {
            let message = StartTask {
                operation: operation.to_owned(),
                epoch: None,
            };
            let error = AdminOperation::try_from(&message).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
            let operation: AdminOperation = serde_json::from_str(operation).unwrap();
            assert!(
                StartTask::try_from(&operation)
                    .unwrap_err()
                    .message()
                    .contains(operation.kind())
            );
        }
    }

    #[test]
    fn a_wrong_name_or_argument_is_named() {
        let altered =
            AdminOperation::parse("alter_bucket", json!({"name": "carts", "w": 2})).unwrap();
        let changes = BucketChanges {
            w: Some(Level::Count(2)),
            ..BucketChanges::default()
        };
        assert_eq!(
            altered,
            AdminOperation::AlterBucket {
                name: "carts".to_owned(),
                changes
            }
        );
        for (kind, arguments, named) in [
            ("dance", json!({}), "dance"),
            ("recover", json!({"colour": 1}), "colour"),
            (
                "create_bucket",
                json!({"name": "carts", "colour": 1}),
                "colour",
            ),
            (
                "alter_bucket",
                json!({"name": "carts", "colour": 1}),
                "colour",
            ),
            ("alter_bucket", json!({"w": 1}), "name"),
            (
                "alter_member",
                json!({"node_id": "k3v9", "location": "a//b"}),
                "a//b",
            ),
            ("remove", json!({"node_id": 7}), "remove: "),
        ] {
            let error = AdminOperation::parse(kind, arguments).unwrap_err();
            assert!(error.message().contains(named), "{error}");
        }
    }
}
