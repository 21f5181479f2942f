//! A careless platform. It knows nothing of Ringkeep: a replica is ready once `from_env` has returned and a probe has
//! noticed that. Its name lags behind, and it restarts a crashing release with a back-off until the rollback.

use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use crate::deployment::{Deployment, GRACE};

const SECOND: Duration = Duration::from_secs(1);
/// How long a good replica may take to get ready.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// A platform with random settings.
#[derive(Debug)]
pub struct Platform<'a> {
    app: &'a Deployment,
    /// The number of replicas that start at the same time.
    surge: u64,
    probe_period: Duration,
    grace_period: Duration,
    /// The longest time for which a DNS answer is stale.
    dns_ttl: Duration,
    /// Whether a restarted container finds its directory again.
    keeps_directories: bool,
    /// The good replicas that are in service, the oldest first.
    serving: Mutex<Vec<u32>>,
}

impl<'a> Platform<'a> {
    /// Takes over the running replicas.
    #[must_use]
    pub fn new(app: &'a Deployment) -> Self {
        let up_to = |seconds: u64| Duration::from_millis(app.env.random_below(seconds * 1_000));
        let surge = 1 + app.env.random_below(3);
        Self {
            app,
            surge,
            probe_period: up_to(10),
            // Several replicas that stop at once must get the time to hand over.
            grace_period: if surge == 1 { up_to(3) } else { GRACE },
            dns_ttl: up_to(30),
            keeps_directories: app.env.random_below(2) == 0,
            serving: Mutex::new(app.running()),
        }
    }

    async fn sleep_up_to(&self, time: Duration) {
        let ms = u64::try_from(time.as_millis()).expect("the time is short");
        self.app
            .env
            .sleep(Duration::from_millis(self.app.env.random_below(ms + 1)))
            .await;
    }

    async fn list_late(&self, replica: u32, is_listed: bool) {
        self.sleep_up_to(self.dns_ttl).await;
        self.app.list(replica, is_listed);
    }

    /// Starts a good replica, and waits for its probe.
    async fn start(&self) {
        let replica = self.app.create();
        self.app.start_process(replica).await;
        self.list_late(replica, true).await;
        let node = self.app.node(replica);
        let ready = self
            .app
            .env
            .deadline(START_TIMEOUT)
            .limit(node.ready_once())
            .await;
        assert!(
            matches!(ready, Ok(Ok(()))),
            "m{replica}: {ready:?}, {:?}",
            node.status().await
        );
        self.sleep_up_to(self.probe_period).await;
        self.serving.lock().push(replica);
    }

    /// Sends SIGTERM, and SIGKILL after the grace period.
    async fn stop(&self, replica: u32) {
        if self.app.running().contains(&replica) {
            let closing = self.app.node(replica).close(Some(GRACE));
            let _closed = self
                .app
                .env
                .deadline(self.grace_period)
                .limit(closing)
                .await;
        }
        self.app.kill(replica);
        self.list_late(replica, false).await;
    }

    /// Replaces all replicas. The next one starts while an old one is still stopping.
    pub async fn roll(&self) {
        let old = Mutex::new(std::mem::take(&mut *self.serving.lock()));
        let take = || old.lock().pop();
        let replace = async |_| {
            let Some(mut stopping) = take() else { return };
            self.start().await;
            while let Some(next) = take() {
                join(self.stop(stopping), self.start()).await;
                stopping = next;
            }
            self.stop(stopping).await;
        };
        join_all((0..self.surge).map(replace)).await;
    }

    /// Loses a replica with its disk, and starts another one.
    pub async fn lose_machine(&self) {
        let lost = self.serving.lock().remove(0);
        self.app.kill(lost);
        join(self.list_late(lost, false), self.start()).await;
    }

    /// Ships a release that crashes before it passes a probe, and rolls it back.
    pub async fn ship_bad_release(&self) {
        let rollback = self
            .app
            .env
            .deadline(Duration::from_secs(20 + self.app.env.random_below(100)));
        let run = async |_| {
            let replica = self.app.create();
            let crash_loop = async {
                let mut back_off = SECOND;
                while !rollback.passed() {
                    self.app.start_process(replica).await;
                    if rollback.limit(self.run_until_crash(replica)).await.is_ok() {
                        self.crash(replica);
                        self.sleep_up_to(back_off.min(rollback.remaining())).await;
                        self.app.env.sleep(SECOND / 10).await;
                        back_off *= 2;
                    }
                }
            };
            join(self.list_late(replica, true), crash_loop).await;
            self.stop(replica).await;
        };
        join_all((0..self.surge).map(run)).await;
    }

    /// Returns during the start, or at most five seconds after `from_env`.
    async fn run_until_crash(&self, replica: u32) {
        if self.app.env.random_below(3) > 0 {
            self.app
                .node(replica)
                .ready_once()
                .await
                .expect("the name lists the replica");
        }
        self.sleep_up_to(SECOND * 5).await;
    }

    fn crash(&self, replica: u32) {
        self.app.kill(replica);
        if !self.keeps_directories {
            self.app.wipe(replica);
        }
    }

    /// Loses a replica at some moment of a bad release.
    pub async fn lose_machine_during_bad_release(&self) {
        let loss = async {
            self.sleep_up_to(SECOND * 40).await;
            self.lose_machine().await;
        };
        join(self.ship_bad_release(), loss).await;
    }
}
