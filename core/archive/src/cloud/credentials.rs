//! Keeps using the last token while its server fails or hangs. `object_store` drops one five minutes before it expires,
//! and a machine that shuts down may stop that server before the last upload.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::CredentialProvider;
use tokio::time::Instant;

use ringkeep_base::env::{Deadline, Env};
use ringkeep_base::watched::Watched;

/// Requests wait this long for a new token. Then they use the last one.
const PATIENCE: Duration = Duration::from_secs(1);
/// The time after which a silent server is asked again. A close must outlast it.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);

/// If the wall clock gains this much on the monotonic one, the machine has slept. `object_store` would keep its token.
const SLEEP_MS_MIN: u64 = 60_000;

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

struct Lasting<T> {
    env: Env,
    /// Creates a provider without a token.
    create: Box<dyn Fn() -> object_store::Result<Provider<T>> + Send + Sync>,
    state: Arc<Watched<State<T>>>,
}

struct State<T> {
    provider: Provider<T>,
    /// When the provider was created, by the wall clock and the monotonic one.
    created: (u64, Instant),
    last: Option<Arc<T>>,
    /// Until when requests wait for the fetch that is under way.
    patience: Option<Deadline>,
    /// Counts the fetches that have ended.
    fetches: u64,
}

pub(super) fn lasting<T: Send + Sync + 'static>(
    create: impl Fn() -> object_store::Result<Provider<T>> + Send + Sync + 'static,
    env: &Env,
) -> object_store::Result<Provider<T>> {
    let state = State {
        provider: create()?,
        created: (env.unix_ms(), env.now()),
        last: None,
        patience: None,
        fetches: 0,
    };
    Ok(Arc::new(Lasting {
        env: env.clone(),
        create: Box::new(create),
        state: Arc::new(Watched::new(state)),
    }))
}

impl<T: Send + Sync + 'static> Lasting<T> {
    fn provider(&self) -> Provider<T> {
        let (created_ms, created_at) = self.state.look(|state| state.created);
        let awake = self.env.now().saturating_duration_since(created_at);
        let passed_ms = self.env.unix_ms().saturating_sub(created_ms);
        if Duration::from_millis(passed_ms.saturating_sub(SLEEP_MS_MIN)) > awake
            && let Ok(provider) = (self.create)()
        {
            self.state.change(|state| {
                state.provider = provider;
                state.created = (self.env.unix_ms(), self.env.now());
            });
        }
        self.state.look(|state| Arc::clone(&state.provider))
    }

    /// Waits for the fetch that is under way, or for a new one. `None` if that takes longer than `PATIENCE`.
    async fn renewed_soon(&self, provider: Provider<T>) -> Option<Arc<T>> {
        let (patience, fetches) = self.state.change(|state| {
            let patience = state
                .patience
                .get_or_insert_with(|| self.start_fetch(provider));
            (*patience, state.fetches)
        });
        let has_ended = |state: &State<T>| (state.fetches > fetches).then_some(());
        patience.limit(self.state.wait(has_ended)).await.ok()?;
        self.state.look(|state| state.last.clone())
    }

    /// The fetch outlasts its request, so that a slow server can renew the token.
    fn start_fetch(&self, provider: Provider<T>) -> Deadline {
        let state = Arc::clone(&self.state);
        let deadline = self.env.deadline(FETCH_TIMEOUT);
        self.env.handle().spawn(async move {
            let fetched = deadline.limit(provider.get_credential()).await;
            state.change(|state| {
                if let Ok(Ok(credential)) = fetched {
                    state.last = Some(credential);
                }
                state.patience = None;
                state.fetches += 1;
            });
        });
        self.env.deadline(PATIENCE)
    }
}

impl<T> fmt::Debug for Lasting<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lasting")
    }
}

#[async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Lasting<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let provider = self.provider();
        let Some(last) = self.state.look(|state| state.last.clone()) else {
            let first = provider.get_credential().await?;
            self.state
                .change(|state| state.last = Some(Arc::clone(&first)));
            return Ok(first);
        };
        Ok(self.renewed_soon(provider).await.unwrap_or(last))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Needs as many seconds as the number of its token, which rises by five.
    #[derive(Debug)]
    struct Slowing(Env, AtomicU64);

    #[async_trait]
    impl CredentialProvider for Slowing {
        type Credential = u64;

        async fn get_credential(&self) -> object_store::Result<Arc<u64>> {
            let token = self.1.fetch_add(5, Ordering::Relaxed);
            self.0.sleep(Duration::from_secs(token)).await;
            Ok(Arc::new(token))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_server_delays_no_request_for_long_and_still_renews_the_token() {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let server: Provider<u64> = Arc::new(Slowing(env.clone(), AtomicU64::new(0)));
        let provider = lasting(move || Ok(Arc::clone(&server)), &env).unwrap();
        let start = env.now();
        for _ in 0..5 {
            assert_eq!(*provider.get_credential().await.unwrap(), 0);
        }
        assert!(env.now() - start < PATIENCE * 2);
        env.sleep(Duration::from_secs(5)).await;
        assert_eq!(*provider.get_credential().await.unwrap(), 5);
    }
}
