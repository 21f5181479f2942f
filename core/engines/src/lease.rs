//! The lease of a node's clock: an upper bound that is on disk before the clock reaches it. A restarted node
//! begins there, so it never issues the same time twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;

use ringkeep_base::Env;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::hlc::Hlc;
use ringkeep_base::ids::Time;
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};

const NAME: &str = "clock/lease";
/// Least extension of a lease, in milliseconds. A restart begins at the end of the last lease. Large steps
/// would push a node that restarts often far ahead of the wall clock, until others reject its times.
const STEP_MS: u64 = 100;
/// If the disk hangs or fails, other owners take over once the lease has only this many milliseconds left.
const SOON_MS: u64 = 1_000;

/// Extends the lease on disk, then in the clock.
#[derive(Debug)]
pub struct Lease {
    engine: Arc<dyn Engine>,
    hlc: Arc<Hlc>,
    env: Env,
    ahead: Duration,
    /// Whether the disk has refused the last extension, and not for lack of space.
    is_refused: AtomicBool,
}

impl Lease {
    /// Loads the lease from an engine; 0 if there is none.
    ///
    /// # Errors
    /// `Corruption` for an invalid entry, and errors of the engine.
    pub fn load(engine: &dyn Engine) -> Result<Time> {
        match engine.get(&meta_key(NAME))? {
            None => Ok(Time(0)),
            Some(bytes) => {
                let bytes: [u8; 8] = bytes.as_ref().try_into().map_err(|_| {
                    Error::corrupt(format!(
                        "the clock's lease has {} bytes instead of 8",
                        bytes.len()
                    ))
                })?;
                Ok(Time(u64::from_be_bytes(bytes)))
            }
        }
    }

    /// Creates a lease that is kept `ahead` of the wall clock.
    #[must_use]
    pub fn new(engine: Arc<dyn Engine>, hlc: Arc<Hlc>, env: Env, ahead: Duration) -> Self {
        Self {
            engine,
            hlc,
            env,
            ahead,
            is_refused: AtomicBool::new(false),
        }
    }

    /// The wall clock's time after a duration.
    fn wall_after(&self, after: Duration) -> Time {
        let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
        Time::from_unix_ms(self.env.unix_ms().saturating_add(after))
    }

    /// Extends the lease past a time. The lease is on disk when this returns.
    ///
    /// # Errors
    /// Errors of the engine.
    pub async fn extend(&self, past: Time) -> Result<()> {
        if self.hlc.lease() >= past {
            return Ok(());
        }
        let least = Time::from_unix_ms(past.unix_ms().saturating_add(STEP_MS)).max(past.next());
        let lease = least.max(self.wall_after(self.ahead));
        let mut batch = Batch::new();
        batch.put(
            meta_key(NAME),
            Bytes::copy_from_slice(&lease.0.to_be_bytes()),
        );
        let stored = async { self.engine.synced(self.engine.apply(batch)?).await }.await;
        let is_refused = stored
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Io);
        self.is_refused.store(is_refused, Ordering::Relaxed);
        stored?;
        self.hlc.extend(lease);
        Ok(())
    }

    /// Whether the disk hangs or fails for so long that the clock is about to reach its lease. This node can then make
    /// no writes, so other owners should take over.
    #[must_use]
    pub fn runs_out(&self) -> bool {
        let now_ms = || self.hlc.read(self.env.reading()).unix_ms();
        let is_stuck = self.engine.is_hanging() || self.is_refused.load(Ordering::Relaxed);
        is_stuck && self.hlc.lease().unix_ms() <= now_ms().saturating_add(SOON_MS)
    }

    /// Keeps the lease ahead of the clock, so that no operation waits for it. Runs until the environment
    /// stops.
    pub async fn keep(self: Arc<Self>) {
        let mut last_instant = self.env.now();
        let mut last_clock_ms = self.hlc.read(self.env.reading()).unix_ms();
        loop {
            let instant = self.env.now();
            let clock_ms = self.hlc.read(self.env.reading()).unix_ms();
            // Keep ahead of a clock that runs normally, even if it follows peers ahead of the wall clock. Do
            // not follow a jump: members that restart one after the other would drive each other further
            // ahead.
            let passed = instant.saturating_duration_since(last_instant);
            let moved = Duration::from_millis(clock_ms.saturating_sub(last_clock_ms));
            let pace = if moved <= passed * 2 {
                moved * 2
            } else {
                Duration::ZERO
            };
            // A pause of the process makes `moved` large. A restart would then begin far in the future.
            let pace = u64::try_from(pace.min(self.ahead).as_millis()).unwrap_or(u64::MAX);
            let next = Time::from_unix_ms(clock_ms.saturating_add(pace));
            // Writes report a full or failing disk; the next round tries again.
            let _failed = self.extend(next.max(self.wall_after(self.ahead / 2))).await;
            last_instant = instant;
            last_clock_ms = clock_ms;
            self.env.sleep(self.ahead / 8).await;
            // If the wall clock is set back, the logical clock continues from here. Not before the first
            // pause: by now the peers have corrected a wall clock that was wrong at the start.
            let now = self.env.reading();
            self.hlc.absorb(self.hlc.read(now), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::env::{SystemClock, WallClock};
    use ringkeep_base::settings::Durability;
    use ringkeep_storage::{MemoryDisk, MemoryEngine};

    const AHEAD: Duration = Duration::from_secs(10);

    /// A wall clock that advances with the runtime's clock.
    #[derive(Debug)]
    struct Paced(tokio::time::Instant);

    impl WallClock for Paced {
        fn unix_ms(&self) -> u64 {
            1_700_000_000_000 + u64::try_from(self.0.elapsed().as_millis()).unwrap()
        }
    }

    /// Starts a node's clock from the lease on its disk.
    async fn start(disk: &MemoryDisk, env: &Env) -> (Arc<dyn Engine>, Arc<Hlc>) {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::open(disk, Durability::Sync).unwrap());
        let hlc = Arc::new(Hlc::above(Lease::load(engine.as_ref()).unwrap()));
        let lease = Arc::new(Lease::new(
            Arc::clone(&engine),
            Arc::clone(&hlc),
            env.clone(),
            AHEAD,
        ));
        lease.extend(hlc.read(env.reading()).next()).await.unwrap();
        env.spawn(lease.keep());
        (engine, hlc)
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_that_are_started_again_and_again_stay_near_the_wall_clock() {
        let handle = tokio::runtime::Handle::current();
        for pause in [1, 700, 3_000] {
            let now = Env::new(handle.clone(), Arc::new(SystemClock), 1, String::new()).now();
            let env = Env::new(handle.clone(), Arc::new(Paced(now)), 1, String::new());
            let disks = [(); 3].map(|()| MemoryDisk::new());
            let mut nodes = Vec::new();
            for disk in &disks {
                nodes.push(start(disk, &env).await);
            }
            let mut last = Time(0);
            let starts = 60;
            for turn in 0..starts {
                let at = turn % disks.len();
                nodes[at].0.close().unwrap();
                nodes[at] = start(&disks[at], &env).await;
                let ahead = Lease::new(
                    Arc::clone(&nodes[at].0),
                    Arc::clone(&nodes[at].1),
                    env.clone(),
                    AHEAD,
                );
                ahead.extend(last.next()).await.unwrap();
                let minted = nodes[at].1.mint(env.reading(), last).unwrap();
                assert!(minted > last);
                last = minted;
                // The other nodes learn this time.
                nodes
                    .iter()
                    .for_each(|(_, hlc)| hlc.absorb(minted, env.reading()));
                env.sleep(Duration::from_millis(pause)).await;
            }
            let ahead = last.unix_ms().saturating_sub(env.unix_ms());
            assert!(
                ahead <= 10_000 + STEP_MS * 2 * starts as u64,
                "{ahead} ms ahead after pauses of {pause} ms"
            );
            env.stop();
        }
    }
}
