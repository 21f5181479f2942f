//! All times that decide who owns the data, and how they relate.

use std::time::Duration;

use ringkeep_base::Settings;

/// The times of a node. The comments give their defaults. `ring::turnover` has one more, for removals that lose
/// nothing: `remove_after_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Times {
    /// 5 s after its start, a node knows which members answer. Before, it may take a dead one for up.
    pub settling: Duration,
    /// A learner is promoted 10 s after it got ready. It also replaces a member that is silent for this long.
    pub probation: Duration,

    /// The archiver reads the head every 5 s. A claimant renews its claim after at most twice that.
    pub renewal: Duration,
    /// A claim declares a member dead after 20 s, if its name no longer lists it, or its address has no such process.
    pub absence: Duration,
    /// Any other member is declared dead after 10 min.
    pub silence: Duration,
    /// A member may load keys for 22 s after it has recorded its progress.
    pub lease: Duration,
    /// A recovery needs an operator if it would lose more than the usual lag and 60 s.
    pub loss: Duration,
}

impl Times {
    /// Derives the times from the settings. Those of the archive are in proportion to `archive_silence_ms`.
    ///
    /// # Panics
    /// If the table contradicts itself, which no valid settings can cause.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        let scale = Duration::from_millis(settings.archive_silence_ms);
        let times = Self {
            settling: Duration::from_secs(5),
            probation: Duration::from_millis(settings.probation_ms),

            renewal: scale / 9,
            absence: scale / 9 * 4,
            silence: scale / 9 * 120,
            lease: scale / 2,
            loss: Duration::from_secs(60),
        };
        assert!(
            times.absence >= 4 * times.renewal,
            "a member must get several chances to object"
        );
        assert!(
            times.silence > times.absence,
            "weaker evidence must take longer"
        );
        assert!(
            times.lease > 2 * times.renewal,
            "a loader must get two chances to renew its lease"
        );
        times
    }
}
