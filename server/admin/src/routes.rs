//! The HTTP routes and their handlers. A test compares the table with `openapi.json`.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{ALLOW, AUTHORIZATION, HeaderValue};
use hyper::{Method, Request, StatusCode};
use ringkeep::{AdminOperation, Error, Node, Result};
use ringkeep_base::hex;
use ringkeep_base::quota::Expected;
use ringkeep_base::settings::parse_pairs;
use ringkeep_node::internal;
use ringkeep_ring::bucket::BUCKET_DEFAULT;
use ringkeep_store::{EventsRequest, driver_of};
use ringkeep_wire::Grant;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::access::Right;
use super::answer::{self, Answer, Refused};
use super::data;
use super::{Peer, Shared, metrics, views};

/// Maximum size of a request body. Bodies contain only the name of a bucket, member or queue.
const BODY_BYTES_MAX: usize = 9 << 10;
/// The charge for a connection: its buffers and one response, which is sent before the next request is read.
const CONNECTION_BYTES: usize = 256 << 10;

/// Time limit for receiving a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of events in one response.
const EVENTS: u32 = 50;
/// Number of queues in one response.
const QUEUES: usize = 50;

/// The handler of a route.
#[derive(Clone, Copy, Debug)]
enum Endpoint {
    Page,
    /// The content type and the text.
    File(&'static str, &'static str),
    Health,
    Ready,
    Started,
    Healthy,
    Metrics,
    Overview,
    Ring,
    History,
    Buckets,
    Caches,
    Queues,
    Changes,
    Events,
    Explain,
    Siblings,
    Memory,
    Keys,
    Size,
    DeadJobs,
    RequeueJob,
    DiscardJob,
    Repair,
    Leave,
    Remove,
}

/// A route of the web server.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// `POST` if the request changes something, otherwise `GET`.
    pub method: &'static str,
    /// The complete path.
    pub path: &'static str,
    /// The permission that the request needs.
    pub right: Right,
    endpoint: Endpoint,
}

const fn get(path: &'static str, right: Right, endpoint: Endpoint) -> Route {
    Route {
        method: "GET",
        path,
        right,
        endpoint,
    }
}

const fn file(path: &'static str, content: &'static str, text: &'static str) -> Route {
    // Files are public: they are the same on every node, and a browser has no token yet when it loads them.
    get(path, Right::Probe, Endpoint::File(content, text))
}

/// A page of the documentation. It is part of the program, so it matches the release and needs no website.
const fn document(path: &'static str, text: &'static str) -> Route {
    file(path, "text/plain; charset=utf-8", text)
}

const fn post(path: &'static str, right: Right, endpoint: Endpoint) -> Route {
    Route {
        method: "POST",
        path,
        right,
        endpoint,
    }
}

/// All routes.
pub const ROUTES: &[Route] = &[
    // Public for the same reason as files.
    get("/", Right::Probe, Endpoint::Page),
    file("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    file(
        "/api/v1/openapi.json",
        "application/json",
        include_str!("openapi.json"),
    ),
    document(
        "/docs/concepts.txt",
        include_str!("../../../docs/CONCEPTS.md"),
    ),
    document(
        "/docs/operations.txt",
        include_str!("../../../docs/OPERATIONS.md"),
    ),
    get("/health", Right::Probe, Endpoint::Health),
    get("/ready", Right::Probe, Endpoint::Ready),
    get("/started", Right::Probe, Endpoint::Started),
    get("/healthy", Right::Probe, Endpoint::Healthy),
    get("/metrics", Right::Watch, Endpoint::Metrics),
    get("/api/v1/status", Right::Watch, Endpoint::Overview),
    get("/api/v1/ring", Right::Watch, Endpoint::Ring),
    get("/api/v1/history", Right::Watch, Endpoint::History),
    get("/api/v1/buckets", Right::Watch, Endpoint::Buckets),
    get("/api/v1/caches", Right::Watch, Endpoint::Caches),
    get("/api/v1/queues", Right::Watch, Endpoint::Queues),
    get("/api/v1/changes", Right::Read, Endpoint::Changes),
    get("/api/v1/events", Right::Watch, Endpoint::Events),
    get("/api/v1/explain", Right::Read, Endpoint::Explain),
    get("/api/v1/siblings", Right::Watch, Endpoint::Siblings),
    get("/api/v1/memory", Right::Watch, Endpoint::Memory),
    get("/api/v1/keys", Right::Read, Endpoint::Keys),
    get("/api/v1/size", Right::Read, Endpoint::Size),
    get("/api/v1/dead", Right::Read, Endpoint::DeadJobs),
    post("/api/v1/requeue", Right::Write, Endpoint::RequeueJob),
    post("/api/v1/discard", Right::Write, Endpoint::DiscardJob),
    post("/api/v1/repair", Right::Administer, Endpoint::Repair),
    post("/api/v1/leave", Right::Administer, Endpoint::Leave),
    post("/api/v1/remove", Right::Administer, Endpoint::Remove),
];

/// All query parameters.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Query {
    after_ms: Option<String>,
    bucket: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    after_hex: Option<String>,
    after_id: Option<String>,
    prefix: String,
}

impl Query {
    fn parse(text: &str) -> Result<Self> {
        let pairs = parse_pairs(text)?
            .into_iter()
            .map(|(name, value)| (name, value.into()))
            .collect();
        serde_json::from_value(serde_json::Value::Object(pairs))
            .map_err(|error| Error::invalid(error.to_string()))
    }

    fn key(&self) -> Result<Vec<u8>> {
        match (&self.key, &self.key_hex) {
            (Some(text), None) => Ok(text.clone().into_bytes()),
            (None, Some(digits)) => of_digits("key_hex", digits),
            _ => Err(Error::invalid("give either key, a text, or key_hex")),
        }
    }

    fn after(&self) -> Result<Option<Vec<u8>>> {
        self.after_hex
            .as_deref()
            .map(|digits| of_digits("after_hex", digits))
            .transpose()
    }

    fn bucket(&self) -> &str {
        self.bucket.as_deref().unwrap_or(BUCKET_DEFAULT)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OfBucket {
    bucket: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OfMember {
    id: String,
    #[serde(default)]
    force: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OfJob {
    bucket: String,
    key_hex: String,
    id: String,
}

/// Answers any request; errors become responses too.
pub(super) async fn answer(shared: &Shared, peer: &Peer, request: Request<Incoming>) -> Answer {
    tokio::task::yield_now().await;
    match admit(shared, &request) {
        Ok((route, grant)) => carry_out(shared, peer, route, grant, request)
            .await
            .unwrap_or_else(Answer::from),
        Err(refusal) => *refusal,
    }
}

/// The route of a request, and the rights of its token.
type Admitted = (&'static Route, Option<Grant>);

/// Finds the route of a request, and checks that its sender may use it.
fn admit(shared: &Shared, request: &Request<Incoming>) -> Result<Admitted, Box<Answer>> {
    let path = request.uri().path();
    let headers = request.headers();
    let routes_at_path: Vec<&Route> = ROUTES.iter().filter(|route| route.path == path).collect();
    let method = if request.method() == Method::HEAD {
        "GET"
    } else {
        request.method().as_str()
    };
    let Some(route) = routes_at_path.iter().find(|route| route.method == method) else {
        let Some(other) = routes_at_path.first() else {
            let text = format!("there is nothing at {path:?}");
            return Err(Box::new(Refused::new(StatusCode::NOT_FOUND, text).into()));
        };
        let text = format!("{path} takes {}, not {}", other.method, request.method());
        let mut answer = Answer::from(Refused::new(StatusCode::METHOD_NOT_ALLOWED, text));
        answer
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static(other.method));
        return Err(Box::new(answer));
    };
    let grant = shared
        .access
        .check(route.right, request.version(), headers)
        .map_err(|refused| {
            // A browser that opens the dashboard has no token yet, so this is not an attack.
            let opens =
                refused.status == StatusCode::UNAUTHORIZED && !headers.contains_key(AUTHORIZATION);
            if !opens || route.right >= Right::Write {
                note(shared, route, &refused);
            }
            Box::new(refused.into())
        })?;
    Ok((route, grant))
}

async fn carry_out(
    shared: &Shared,
    peer: &Peer,
    route: &'static Route,
    grant: Option<Grant>,

    request: Request<Incoming>,
) -> Result<Answer, Refused> {
    let (head, body) = request.into_parts();
    let path = route.path;
    let query = || Query::parse(head.uri.query().unwrap_or_default());
    if route.right == Right::Probe {
        // Probes take no memory from the pool, so they never fail because of others.
        return Ok(show(shared, route.endpoint, &query()?).await?);
    }
    let charge = match peer.charge.get() {
        Some(charge) => charge,
        None => {
            let mut charge = internal::memory_pool(&shared.node).of_client()?.input();
            charge.set(CONNECTION_BYTES)?;
            peer.charge.get_or_init(|| charge)
        }
    };
    let token = grant.and_then(|grant| grant.token);
    if token.is_some() {
        // From now on, new connections cannot evict this one.
        peer.permit.finish_handshake();
    }
    if route.right >= Right::Write {
        let body = read_body(&shared.node, body).await?;
        // Audit log of the request. The node logs the outcome separately.
        let by = asker(token.as_deref());
        let asked = String::from_utf8_lossy(&body);
        tracing::info!(
            target: "ringkeep::audit", node = shared.node.id(), by, path, ?asked,
            "admin request received"
        );
        return act(&shared.node, route.endpoint, &body).await;
    }
    let query = query()?;
    let reads_values = matches!(
        route.endpoint,
        Endpoint::Siblings | Endpoint::Keys | Endpoint::Size | Endpoint::DeadJobs
    );
    if !reads_values && !matches!(route.endpoint, Endpoint::Ring | Endpoint::Queues) {
        return Ok(show(shared, route.endpoint, &query).await?);
    }
    // These views ask every shard.
    let store = shared.node.store();
    let partitions = store
        .topology()
        .map_or(0, |topology| topology.partitions as usize);
    let wait_max = driver_of(store).settings().timeout();
    let mut room = charge
        .quota()
        .first_room(Expected::Pages { partitions }, wait_max)
        .await?;
    while reads_values && !room.is_largest() {
        room = room.grow(wait_max).await?;
    }
    Ok(show(shared, route.endpoint, &query).await?)
}

/// Describes the client in the audit log.
fn asker(token: Option<&str>) -> String {
    token.map_or_else(
        || "the page".to_owned(),
        |token| format!("token {token} by the page"),
    )
}

/// Counts a denied request and logs it at increasing intervals. An admin request with a known token is always
/// logged.
fn note(shared: &Shared, route: &Route, refused: &Refused) {
    let path = route.path;
    let reason = refused.message.as_str();
    let telling = shared
        .refusals
        .note("page_access", &format!("{path}: {reason}"));
    if route.right >= Right::Write && (telling || refused.token.is_some()) {
        let by = asker(refused.token.as_deref());
        tracing::warn!(
            target: "ringkeep::audit", node = shared.node.id(), by, path, reason,
            "admin request refused"
        );
    }
}

async fn read_body(node: &Node, body: Incoming) -> Result<Bytes, Refused> {
    let received = node
        .env()
        .deadline(BODY_TIMEOUT)
        .limit(Limited::new(body, BODY_BYTES_MAX).collect())
        .await;
    let too_much = |_| {
        let text = format!("the body is incomplete, or has more than {BODY_BYTES_MAX} bytes");
        Refused::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    };
    let slow = |_| {
        Refused::new(
            StatusCode::REQUEST_TIMEOUT,
            "the body did not arrive in time",
        )
    };
    Ok(received.map_err(slow)?.map_err(too_much)?.to_bytes())
}

fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(|error| Error::invalid(error.to_string()))
}

/// Handles requests that change something. Long operations continue in the background, and the status shows
/// their progress.
async fn act(node: &Node, endpoint: Endpoint, body: &[u8]) -> Result<Answer, Refused> {
    let task = match endpoint {
        Endpoint::RequeueJob | Endpoint::DiscardJob => {
            let job: OfJob = parse_json(body)?;
            let queue = node
                .bucket(&job.bucket)
                .strong()
                .queue(of_digits("key_hex", &job.key_hex)?);
            let was_dead = match endpoint {
                Endpoint::RequeueJob => queue.requeue(&job.id).await?,
                _ => queue.discard(&job.id).await?,
            };
            return Ok(answer::json(
                StatusCode::OK,
                &json!({ "was_dead": was_dead }),
            ));
        }
        Endpoint::Repair => {
            node.repair(parse_json::<OfBucket>(body)?.bucket.as_deref())
                .await?
        }
        Endpoint::Remove => {
            let OfMember { id, force } = parse_json(body)?;
            node.remove(&id, force).await?
        }
        // Only `Leave` gets here.
        _ => {
            let node_id = Some(parse_json::<OfMember>(body)?.id);
            node.start_task(AdminOperation::Leave { node_id }).await?
        }
    };
    Ok(answer::json(
        StatusCode::ACCEPTED,
        &json!({ "task": task.id().to_string() }),
    ))
}

async fn show(shared: &Shared, endpoint: Endpoint, query: &Query) -> Result<Answer, Error> {
    let node = &shared.node;
    let ok = StatusCode::OK;
    let bucket = node.bucket(query.bucket());
    Ok(match endpoint {
        Endpoint::Page => shared.document.answer(),
        Endpoint::File(content, text) => answer::of(ok, content, text),
        Endpoint::Ready => ready(node.check_ready()),
        Endpoint::Started => ready(node.check_started().await),
        // Probes need no token, so this does not show the notes.
        Endpoint::Healthy => match node.status().await?.health.as_str() {
            "healthy" => answer::line(ok, "healthy"),
            health => answer::line(
                StatusCode::SERVICE_UNAVAILABLE,
                &format!("{health}: see \"ringkeep status\""),
            ),
        },
        Endpoint::Metrics => {
            let text = metrics::text(node, &node.status().await?, &shared.refusals);
            answer::of(ok, "text/plain; version=0.0.4; charset=utf-8", text)
        }
        Endpoint::Overview => answer::json(ok, &views::overview(node).await?),
        Endpoint::Ring => answer::json(ok, &views::ring(node, query.bucket()).await?),
        Endpoint::History => {
            let after = query.after_ms.as_deref().unwrap_or("0");
            let after = after.parse().map_err(|_| {
                Error::invalid(format!(
                    "after_ms={after:?} is not a time: give Unix milliseconds"
                ))
            })?;
            answer::json(ok, &shared.history.after(after))
        }
        Endpoint::Buckets => answer::json(ok, &node.buckets()?),
        Endpoint::Caches => {
            let metrics = node.metrics();
            let figure = |name| {
                (
                    name,
                    metrics
                        .get(&format!("cache_{name}"))
                        .copied()
                        .unwrap_or(0.0),
                )
            };
            answer::json(
                ok,
                &std::collections::BTreeMap::from(
                    ["hits", "misses", "evictions", "bytes"].map(figure),
                ),
            )
        }
        Endpoint::Queues => answer::json(
            ok,
            &super::queues(node, query.bucket.as_deref(), QUEUES).await?,
        ),
        Endpoint::Changes => answer::json(
            ok,
            &shared
                .changes
                .recent(node, query.bucket(), &query.prefix)
                .await?,
        ),
        Endpoint::Events => {
            let last = node.events_page(EventsRequest::default()).await?.last;
            let after = Some(last.saturating_sub(EVENTS.into()));
            let request = EventsRequest {
                after,
                max: EVENTS,
                ..EventsRequest::default()
            };
            answer::json(ok, &node.events_page(request).await?.events)
        }
        Endpoint::Explain => answer::json(ok, &bucket.explain(query.key()?).await?),
        Endpoint::Siblings => answer::json(
            ok,
            &views::siblings(node, query.bucket(), query.after()?).await?,
        ),
        Endpoint::Memory => answer::json(ok, &node.memory_of_members().await),
        Endpoint::Keys => answer::json(
            ok,
            &data::keys(&bucket, &query.prefix, query.after()?).await?,
        ),
        Endpoint::Size => answer::json(ok, &data::size(&bucket, query.after()?).await?),
        Endpoint::DeadJobs => {
            let queue = bucket.strong().queue(query.key()?);
            answer::json(
                ok,
                &data::dead_jobs(&queue, query.after_id.as_deref()).await?,
            )
        }
        // Only `Health` gets here: `act` handles the others.
        _ => answer::line(ok, "alive"),
    })
}

fn of_digits(name: &str, digits: &str) -> Result<Vec<u8>> {
    let fault = || {
        Error::invalid(format!(
            "{name} is not an even number of hexadecimal digits"
        ))
    };
    hex::decode(digits).ok_or_else(fault)
}

/// Reports the result of a probe.
fn ready(checked: ringkeep::Result<()>) -> Answer {
    match checked {
        Ok(()) => answer::line(StatusCode::OK, "ready"),
        Err(error) => answer::line(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("not ready: {}", error.message()),
        ),
    }
}
