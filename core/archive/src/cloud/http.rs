//! The HTTP client below `object_store`. It runs on the runtime of `Env`, and limits the size of answers.
//! It turns each error status into a `Failure`, because `object_store` reports a missing bucket like a missing key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService, SpawnedReqwestConnector,
};
use ringkeep_base::buffer;

use super::failure::{Answer, Cause, Failure};
use crate::requests::ARRIVED_BYTES;
use ringkeep_base::env::Env;
use ringkeep_base::sync::Mutex;

/// Twice a segment with the largest value.
const BODY_BYTES_MAX: usize = 512 << 20;
/// The most memory that the length in a header can reserve.
const RESERVED_BYTES_MAX: usize = 16 << 20;
/// The code of an error is in its first bytes.
const ERROR_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) env: Env,
    inner: Arc<SpawnedReqwestConnector>,
    received: Arc<AtomicU64>,
}

impl Connector {
    /// Its clients add the bytes of the parts that they download to `received`, as these arrive.
    pub(super) fn new(env: &Env, received: &Arc<AtomicU64>) -> Self {
        Self {
            env: env.clone(),
            inner: Arc::new(SpawnedReqwestConnector::new(env.handle().clone())),
            received: Arc::clone(received),
        }
    }

    fn open_pool(&self, options: &ClientOptions) -> object_store::Result<Arc<Pool>> {
        Ok(Arc::new(Pool {
            client: self.inner.connect(options)?,
            is_suspect: AtomicBool::new(false),
        }))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Client {
            pool: Mutex::new(self.open_pool(options)?),
            connector: self.clone(),
            options: options.clone(),
        }))
    }
}

/// A client with its idle connections.
#[derive(Debug)]
struct Pool {
    client: HttpClient,
    /// Whether a request was given up or cut before its answer began.
    is_suspect: AtomicBool,
}

/// Makes a pool suspect, unless that is taken out.
struct Pending<'a>(Option<&'a Pool>);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if let Some(pool) = self.0 {
            pool.is_suspect.store(true, Ordering::Relaxed);
        }
    }
}

#[derive(Debug)]
struct Client {
    pool: Mutex<Arc<Pool>>,
    connector: Connector,
    options: ClientOptions,
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // The rest of the URL may contain a token.
        let server = request
            .uri()
            .authority()
            .map(ToString::to_string)
            .unwrap_or_default();
        let cause = match self.exchange(request).await {
            Ok(response) => return Ok(response),
            Err(cause) => cause,
        };
        // The kind tells `object_store` whether to repeat the request.
        let kind = match &cause {
            Cause::Answer(answer) if answer.is_temporary() => HttpErrorKind::Request,
            Cause::Answer(_) | Cause::WrongLength => HttpErrorKind::Unknown,
            Cause::Transport(error) => error.kind(),
        };
        Err(HttpError::new(kind, Failure { server, cause }))
    }
}

impl Client {
    /// After a request without an answer, this is a new pool: a NAT may have forgotten all idle connections.
    fn pool(&self) -> Arc<Pool> {
        let mut pool = self.pool.lock();
        if pool.is_suspect.load(Ordering::Relaxed)
            && let Ok(new) = self.connector.open_pool(&self.options)
        {
            *pool = new;
        }
        Arc::clone(&pool)
    }

    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Cause> {
        let pool = self.pool();
        let mut pending = Pending(Some(&pool));
        let response = pool.client.execute(request).await;
        let was_cut = |error: &HttpError| error.kind() != HttpErrorKind::Connect;
        if !response.as_ref().is_err_and(was_cut) {
            pending.0.take();
        }
        let response = response.map_err(Cause::Transport)?;
        let (head, body) = response.into_parts();
        let header = |name: &str| head.headers.get(name)?.to_str().ok();
        if !head.status.is_success() {
            let body = read(body, 0, ERROR_BYTES_MAX, None).await?;
            let answer = Answer::parse(head.status.as_u16(), &body, header("x-amz-bucket-region"));
            return Err(Cause::Answer(answer));
        }
        let length: Option<usize> = header("content-length").and_then(|length| length.parse().ok());
        if length.is_some_and(|length| length > BODY_BYTES_MAX) {
            return Err(Cause::WrongLength);
        }
        let received = (head.status == 206).then_some(&*self.connector.received);
        let body = read(body, length.unwrap_or(0), BODY_BYTES_MAX, received).await?;
        // A body ends early and without an error if the runtime ends.
        if body.len() > BODY_BYTES_MAX || length.is_some_and(|length| length != body.len()) {
            return Err(Cause::WrongLength);
        }
        // Azurite gives this answer to a range that starts at the end of its object. Other servers give the status 416.
        if head.status == 206 && length == Some(0) {
            return Err(Cause::Answer(Answer::parse(416, &body, None)));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Reads a body until it ends, or has more than `bytes_max` bytes.
async fn read(
    body: HttpResponseBody,
    expected_bytes: usize,
    bytes_max: usize,
    received: Option<&AtomicU64>,
) -> Result<Bytes, Cause> {
    let mut chunks = body.bytes_stream();
    let mut bytes = buffer::with_capacity(expected_bytes.min(RESERVED_BYTES_MAX));
    while bytes.len() <= bytes_max
        && let Some(chunk) = chunks.try_next().await.map_err(Cause::Transport)?
    {
        bytes.extend_from_slice(&chunk);
        let _has_no_limit =
            ARRIVED_BYTES.try_with(|arrived| arrived.fetch_add(chunk.len(), Ordering::Relaxed));
        if let Some(received) = received {
            received.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }
    }
    Ok(bytes.into())
}
