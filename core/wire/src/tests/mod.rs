//! Tests of the wire protocol, and helpers that they share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Connection, Handler, Hello, Limits, Request, Response, Role, Transport, serve};
use crate::Handled;
use ringkeep_base::VersionRange;
use ringkeep_base::env::{Deadline, Env, SystemClock};
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::ids::ClusterId;
use ringkeep_base::quota::Pool;
use ringkeep_base::settings::Settings;
use ringkeep_base::sync::Mutex;

mod connection;
mod control_samples;
mod fuzz;
mod golden;
mod hostile;
mod memory;
mod merkle_samples;
mod roundtrip;
mod samples;
mod strong_samples;
mod tcp;

const CLUSTER: ClusterId = ClusterId([7; 16]);

/// An environment on the current runtime.
fn env() -> Env {
    Env::new(
        tokio::runtime::Handle::current(),
        Arc::new(SystemClock),
        1,
        String::new(),
    )
}

fn hello() -> Hello {
    Hello {
        cluster: Some(CLUSTER),
        ..Hello::client(1)
    }
}

fn soon(env: &Env) -> Deadline {
    env.deadline(Duration::from_secs(60))
}

fn control(text: impl Into<Bytes>) -> Request {
    Request::Control(text.into())
}

/// Echoes control requests. `wait:MS:…` delays the response, `never` sends none, and `panic` panics. Scans and
/// transactions never end.
#[derive(Default)]
struct Echo {
    env: Mutex<Option<Env>>,
    refused: Mutex<Vec<&'static str>>,
    pool: Option<Arc<Pool>>,
}

impl Echo {
    fn new(env: &Env) -> Arc<Self> {
        let pool = Some(Pool::new(env, &Settings::default()));
        Arc::new(Self {
            env: Mutex::new(Some(env.clone())),
            pool,
            ..Self::default()
        })
    }
}

impl Handler for Echo {
    fn handle(&self, _peer: &Arc<Connection>, request: Request) -> Handled {
        if matches!(request, Request::Scan { .. } | Request::Transact { .. }) {
            return Handled::later(std::future::pending());
        }
        let Request::Control(bytes) = request else {
            return Handled::later(async { Response::Failed(Error::invalid("only control here")) });
        };
        let env = self.env.lock().clone().unwrap();
        Handled::later(async move {
            let text = String::from_utf8_lossy(&bytes).into_owned();
            if let Some(rest) = text.strip_prefix("wait:") {
                let ms = rest.split(':').next().unwrap().parse().unwrap();
                env.sleep(Duration::from_millis(ms)).await;
            } else if text == "never" {
                std::future::pending::<()>().await;
            } else if text == "panic" {
                tokio::task::yield_now().await;
                panic!("the expected panic");
            }
            Response::Control(bytes)
        })
    }

    fn pool(&self) -> Option<&Arc<Pool>> {
        self.pool.as_ref()
    }

    fn refused(&self, what: &'static str, _reason: &str) {
        self.refused.lock().push(what);
    }

    fn greet(&self, theirs: &Hello) -> Result<Hello> {
        if theirs.cluster != Some(CLUSTER) {
            return Err(Error::new(ErrorKind::Unauthorized, "another cluster"));
        }
        // Like a later release, so that tests see the negotiation.
        Ok(Hello {
            role: Role::Member,
            versions: VersionRange { least: 1, most: 2 },
            ..hello()
        })
    }
}

/// Starts an echo server and returns its address with the actual port.
async fn serve_echo(env: &Env, transport: &dyn Transport, address: &str, limits: Limits) -> String {
    let listener = transport.listen(address).await.unwrap();
    let address = listener.address();
    serve(env, listener, Echo::new(env), limits);
    address
}

async fn dial(
    env: &Env,
    transport: &dyn Transport,
    address: &str,
    limits: Limits,
) -> Arc<Connection> {
    Connection::dial(env, transport, address, hello(), None, limits, soon(env))
        .await
        .unwrap()
}

async fn echo(env: &Env, connection: &Connection, bytes: Bytes) {
    match connection
        .call(&control(bytes.clone()), soon(env))
        .await
        .unwrap()
    {
        Response::Control(found) => assert_eq!(found, bytes),
        other => panic!("{other:?}"),
    }
}
