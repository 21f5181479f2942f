//! The state machine of a node, which all its parts and incarnations share. Any of them may tell it an event. The
//! resulting actions wait here for the driver.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::archive::usual_lag;
use crate::topology::is_ephemeral;
use ringkeep_base::dates::rfc3339;
use ringkeep_base::sync::Mutex;
use ringkeep_base::{Env, Settings};
use ringkeep_life::{Action, Config, Event, Life, Phase, Times};

/// The end of a wait is only shown anew if it has moved by more than this, because each change goes to all members.
const END_TOLERANCE_MS: u64 = 3_000;

/// The life of a node.
#[derive(Debug)]
pub(crate) struct SharedLife {
    env: Env,
    pub(crate) config: Config,
    state: Mutex<State>,
    woken: Notify,
}

#[derive(Debug)]
struct State {
    life: Life,
    stepped: Instant,
    actions: VecDeque<Action>,
    /// The end of the wait that was last shown, in Unix milliseconds.
    end_ms: u64,
}

impl SharedLife {
    pub(crate) fn new(env: &Env, settings: &Settings, address: Option<&str>) -> Arc<Self> {
        let config = Config {
            times: Times::of(settings),
            usual_lag: usual_lag(settings),
            timeout: settings.timeout(),
            is_ephemeral: is_ephemeral(settings),
            has_archive: settings.archive.is_some(),
            seeds: settings.seeds.iter().cloned().collect(),
            address: address.map(str::to_owned),
        };
        let state = State {
            life: Life::new(config.clone()),
            stepped: env.now(),
            actions: VecDeque::new(),
            end_ms: 0,
        };
        Arc::new(Self {
            env: env.clone(),
            config,
            state: Mutex::new(state),
            woken: Notify::new(),
        })
    }

    /// Steps the machine. Returns the phase afterwards.
    pub(crate) fn tell(&self, event: Event) -> Phase {
        let mut state = self.state.lock();
        let now = self.env.now();
        let elapsed = now.saturating_duration_since(state.stepped);
        state.stepped = now;
        if matches!(event, Event::Launched { .. }) {
            // They were meant for the previous incarnation.
            state.actions.clear();
        }
        let before = state.life.phase();
        let actions = state.life.step(event, elapsed);
        let phase = state.life.phase();
        let needs_driver = !actions.is_empty() || phase != before;
        state.actions.extend(actions);
        drop(state);
        if phase != before {
            tracing::info!(phase = phase.name(), "this node enters another phase");
        }
        if needs_driver {
            self.wake();
        }
        phase
    }

    pub(crate) fn look<T>(&self, look: impl FnOnce(&Life) -> T) -> T {
        look(&self.state.lock().life)
    }

    pub(crate) fn phase(&self) -> Phase {
        self.look(Life::phase)
    }

    /// See `Life::is_settled`. The machine hears of a pause only with its next step.
    pub(crate) fn is_settled(&self) -> bool {
        let state = self.state.lock();
        let unobserved = self.env.now().saturating_duration_since(state.stepped);
        state.life.is_settled() && unobserved <= self.config.times.settling
    }

    /// The present wait of the node, and its end.
    pub(crate) fn waits_for(&self) -> Option<String> {
        let mut state = self.state.lock();
        let wait = state.life.wait()?;
        let Some(left) = wait.time_left() else {
            return Some(wait.to_string());
        };
        let left_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        let end_ms = self.env.unix_ms().saturating_add(left_ms);
        if end_ms.abs_diff(state.end_ms) > END_TOLERANCE_MS {
            state.end_ms = end_ms;
        }
        Some(format!(
            "{wait}. The wait ends at {}",
            rfc3339(state.end_ms)
        ))
    }

    /// Lets the driver look at the node now.
    pub(crate) fn wake(&self) {
        self.woken.notify_one();
    }

    pub(super) fn next_action(&self) -> Option<Action> {
        self.state.lock().actions.pop_front()
    }

    /// Waits for a call of `wake`, but at most this long.
    pub(super) async fn pause(&self, time: Duration) {
        let _woken = self.env.deadline(time).limit(self.woken.notified()).await;
    }
}
