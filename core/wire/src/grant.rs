//! The access rights of a peer, from its certificate or its token. Without TLS peers are not authenticated,
//! and everybody who reaches the port may do everything.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::control::{self, Kind};
use super::frame;
use super::hello::{Hello, Role};
use super::principal::principal_id;
use super::request::Request;
use crate::ScanPageRequest;
use ringkeep_base::AccessLevel;

use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::BucketId;
use ringkeep_commands::Rights;
use ringkeep_ring::AdminOperation;

/// Suffix of a DNS name that ties a certificate to one member: `ID.node.ringkeep`.
pub const NODE_SUFFIX: &str = ".node.ringkeep";

/// The access rights of a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// Identifies the token or the certificate.
    pub id: u64,
    /// The name of the peer's token. `None` if it has a certificate or did not authenticate.
    pub token: Option<Arc<str>>,
    /// The access level.
    pub level: AccessLevel,
    /// Names of the buckets that the peer may use. `None` allows all buckets and changes of members.
    pub buckets: Option<Arc<BTreeSet<String>>>,
    /// The only member id that the certificate is valid for. `None` allows any id.
    pub node: Option<Arc<str>>,
}

/// The part of the cluster that a request affects, to check tokens that are limited to some buckets.
enum Touched {
    /// Nothing that needs access to a bucket.
    Nothing,
    Bucket(BucketId),
    Named(String),
    /// The members, or all buckets.
    Everything,
}

impl Grant {
    /// Creates the rights that a certificate with this access level gives.
    #[must_use]
    pub fn of(level: AccessLevel) -> Self {
        let id = principal_id("level", level.name().as_bytes());
        Self {
            id,
            token: None,
            level,
            buckets: None,
            node: None,
        }
    }

    /// Identifies the token or the certificate.
    #[must_use]
    pub fn principal(&self) -> u64 {
        self.id
    }

    /// Checks whether the peer may send frames of this kind. Those of members can be costly to decode.
    ///
    /// # Errors
    /// `Unauthorized` with the missing right.
    pub(super) fn check_kind(&self, kind: frame::Kind) -> Result<()> {
        if kind.is_coordinated() || kind == frame::Kind::ControlRequest {
            return Ok(());
        }
        self.check(AccessLevel::Member, "send messages between members")
    }

    /// Checks that a member uses the id of its certificate.
    ///
    /// # Errors
    /// `Unauthorized` with both ids.
    pub(super) fn check_id(&self, hello: &Hello) -> Result<()> {
        match &self.node {
            Some(node) if hello.role != Role::Client && **node != *hello.id => {
                Err(refusal(format!(
                    "the certificate belongs to member {node}, not to {}: give each node its own \
                    certificate",
                    hello.id
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a peer may have the role that it claims in its hello.
    ///
    /// # Errors
    /// `Unauthorized` with the missing right.
    pub(super) fn check_role(&self, role: Role) -> Result<()> {
        self.check(
            if role == Role::Client {
                AccessLevel::Reader
            } else {
                AccessLevel::Member
            },
            "be a member",
        )
    }

    /// Checks whether the peer may make this request. `name` looks up bucket names.
    ///
    /// # Errors
    /// `Unauthorized` with the missing right, `InvalidArgument` for an invalid control message.
    pub(super) fn check_request(
        &self,
        request: &Request,
        name: &dyn Fn(BucketId) -> Option<String>,
    ) -> Result<()> {
        // Members may do everything. Skip decoding their control messages.
        if self.level == AccessLevel::Member {
            return Ok(());
        }
        let message = match request {
            Request::Control(bytes) => {
                control::check_client_length(bytes)?;
                Some(control::decode(bytes)?)
            }
            _ => None,
        };
        let (needed, what) = needed(request, message.as_ref());
        self.check(needed, what)?;
        let Some(buckets) = &self.buckets else {
            return Ok(());
        };
        let allowed = match touched(request, message.as_ref())? {
            Touched::Nothing => true,
            Touched::Bucket(bucket) => name(bucket).is_some_and(|name| buckets.contains(&name)),
            Touched::Named(name) => buckets.contains(&name),
            Touched::Everything => false,
        };
        if allowed {
            return Ok(());
        }
        let list = buckets
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(", ");
        Err(refusal(format!(
            "token {:?} is only valid for these buckets: {list}. Use another token",
            self.name()
        )))
    }

    fn name(&self) -> &str {
        self.token.as_deref().unwrap_or_default()
    }

    fn check(&self, needed: AccessLevel, what: &str) -> Result<()> {
        if self.level >= needed {
            return Ok(());
        }
        Err(refusal(match &self.token {
            Some(token) => {
                format!(
                    "token {token:?} does not have the right to {what}: its role is {}. Use a token with a \
                    higher role",
                    self.level
                )
            }
            None if self.level == AccessLevel::Nobody && needed == AccessLevel::Reader => {
                format!(
                    "this needs a token, or a certificate with the name {}",
                    needed.name()
                )
            }
            None => format!(
                "the certificate does not give the right to {what}: it lacks the name {}. Use a \
                    certificate with this name",
                needed.name()
            ),
        }))
    }
}

fn refusal(text: String) -> Error {
    Error::new(ErrorKind::Unauthorized, text)
}

/// Returns the access level that a request needs, and its action for the error message.
fn needed(request: &Request, message: Option<&Kind>) -> (AccessLevel, &'static str) {
    match (request, message) {
        (Request::Read { .. } | Request::Scan { .. }, _) => (AccessLevel::Reader, "read"),
        (Request::Write { .. }, _) => (AccessLevel::Writer, "write"),
        (Request::Feed(feed), _) if feed.publishes() => (AccessLevel::Writer, "publish"),
        (Request::Feed(_), _) => (AccessLevel::Reader, "read"),
        (Request::Transact(batch), _) => match batch.rights() {
            Rights::Read => (AccessLevel::Reader, "read"),
            Rights::Write => (AccessLevel::Writer, "write"),
            Rights::Admin => (AccessLevel::Admin, "back up the cluster"),
        },
        (
            _,
            Some(
                Kind::FetchTopology(_)
                | Kind::VerifyTopology(_)
                | Kind::Status(_)
                | Kind::AskLoss(_)
                | Kind::Explain(_)
                | Kind::FetchEvents(_)
                | Kind::AwaitTask(_),
            ),
        ) => (AccessLevel::Reader, "read"),
        (_, Some(Kind::StartTask(start))) if waits_for_archive(start) => {
            (AccessLevel::Writer, "wait for the archive")
        }
        (_, Some(Kind::StartTask(_) | Kind::CancelTask(_))) => {
            (AccessLevel::Admin, "change the cluster")
        }
        _ => (AccessLevel::Member, "send messages between members"),
    }
}

fn waits_for_archive(start: &control::StartTask) -> bool {
    matches!(
        AdminOperation::try_from(start),
        Ok(AdminOperation::WaitArchived { .. })
    )
}

fn touched(request: &Request, message: Option<&Kind>) -> Result<Touched> {
    Ok(match (request, message) {
        (Request::Read { route, .. } | Request::Write { route, .. }, _) => {
            Touched::Bucket(route.bucket)
        }
        (Request::Transact(batch), _) => Touched::Bucket(batch.bucket),
        (Request::Feed(feed), _) => Touched::Bucket(feed.bucket),
        (Request::Scan(ScanPageRequest { bucket, .. }), _) => Touched::Bucket(*bucket),
        (_, Some(Kind::Explain(explain))) => Touched::Bucket(explain.bucket),
        (_, Some(Kind::StartTask(start))) if waits_for_archive(start) => Touched::Nothing,
        (_, Some(Kind::StartTask(start))) => {
            let operation = AdminOperation::try_from(start)?;
            operation
                .bucket()
                .map_or(Touched::Everything, |name| Touched::Named(name.to_owned()))
        }
        (_, Some(Kind::CancelTask(_))) => Touched::Everything,
        _ => Touched::Nothing,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Token;
    use ringkeep_ring::BucketSettings;

    fn control(kind: Kind) -> Request {
        Request::Control(control::encode(kind))
    }

    fn start(operation: &AdminOperation) -> Request {
        control(Kind::StartTask(operation.try_into().unwrap()))
    }

    fn leave() -> Request {
        start(&AdminOperation::Leave {
            node_id: Some("n".to_owned()),
        })
    }

    fn check(grant: &Grant, request: &Request) -> Result<()> {
        grant.check_request(request, &|bucket| {
            (bucket == BucketId(1)).then(|| "carts".to_owned())
        })
    }

    #[test]
    fn each_access_level_allows_only_its_own_requests() {
        let cases = [
            (
                control(Kind::Status(control::AskStatus::default())),
                AccessLevel::Reader,
            ),
            (
                start(&AdminOperation::WaitArchived { age_ms: 0 }),
                AccessLevel::Writer,
            ),
            (leave(), AccessLevel::Admin),
            (
                control(Kind::GossipDelta(control::GossipDelta::default())),
                AccessLevel::Member,
            ),
        ];
        for (request, needed) in &cases {
            for level in AccessLevel::ALL {
                let allowed = check(&Grant::of(level), request);
                assert_eq!(allowed.is_ok(), level >= *needed, "{level:?} {request:?}");
                if let Err(error) = allowed {
                    assert_eq!(error.kind(), ErrorKind::Unauthorized);
                    assert!(error.message().contains(needed.name()), "{error}");
                }
            }
        }
        let role = |level, role| Grant::of(level).check_role(role).is_ok();
        assert!(!role(AccessLevel::Nobody, Role::Client) && role(AccessLevel::Admin, Role::Client));
        assert!(!role(AccessLevel::Admin, Role::Joiner) && role(AccessLevel::Member, Role::Member));
        assert!(
            check(
                &Grant::of(AccessLevel::Admin),
                &Request::Control(Bytes::from_static(b"\xff"))
            )
            .is_err()
        );
        let long = Request::Control(vec![0; control::CLIENT_BYTES_MAX + 1].into());
        assert_eq!(
            check(&Grant::of(AccessLevel::Admin), &long)
                .unwrap_err()
                .kind(),
            ErrorKind::InvalidArgument
        );
    }

    #[test]
    fn a_token_for_some_buckets_is_good_for_nothing_else() {
        let buckets = Some(Arc::new(["carts".to_owned()].into()));
        let grant = Grant {
            token: Some("shop".into()),
            buckets,
            ..Grant::of(AccessLevel::Admin)
        };
        let explain = |bucket| {
            control(Kind::Explain(control::Explain {
                bucket: BucketId(bucket),
                ..Default::default()
            }))
        };
        let create = |name: &str| {
            let settings = BucketSettings {
                name: name.to_owned(),
                ..BucketSettings::default()
            };
            start(&AdminOperation::CreateBucket(settings))
        };
        for allowed in [
            explain(1),
            create("carts"),
            start(&AdminOperation::WaitArchived { age_ms: 0 }),
            control(Kind::Status(control::AskStatus::default())),
        ] {
            check(&grant, &allowed).unwrap();
        }
        let repair_all = start(&AdminOperation::Repair { bucket: None });
        for refused in [explain(2), create("orders"), leave(), repair_all] {
            let error = check(&grant, &refused).unwrap_err();
            assert!(
                error.message().contains("carts") && error.message().contains("\"shop\""),
                "{error}"
            );
        }
    }

    #[test]
    fn a_token_shows_itself_nowhere() {
        let token = Token::new("secret").unwrap();
        assert!(!format!("{token:?}").contains("secret"));
        assert!(Token::new("").is_err() && Token::new("s".repeat(257)).is_err());
    }
}
