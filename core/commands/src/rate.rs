//! Rate limits by the generic cell rate algorithm (GCRA; ITU-T I.371). The state is the time at which the whole limit
//! is available again, and that limit. So the calls that were counted also count against another one.

use super::call::Call;
use super::packed::{Inner, pack, unpack};
use super::reply::{Done, Reply};
use super::view::{Expiry, View};
use ringkeep_base::error::Error;
use ringkeep_base::planted;

const NANOS_PER_MS: u64 = 1_000_000;
/// The longest period: 366 days.
const PERIOD_MS_MAX: u64 = 366 * 86_400_000;
/// The state expires at a multiple of this many milliseconds, so that its writes share an entry in the index by time.
const EXPIRY_STEP_MS: u64 = 10_000;

/// The second argument has the limit, the period in milliseconds and the cost. The reply has 1 if the call is allowed,
/// the remaining calls, and the milliseconds until it would be allowed.
pub(crate) fn rate_limit(view: &mut dyn View, call: &Call) -> Done {
    let [limit, period_ms, cost] = unpack(call.argument(1))?;
    let fault = if !(1..=PERIOD_MS_MAX).contains(&period_ms) {
        Some(format!(
            "per={period_ms} ms is not between 1 ms and 366 days"
        ))
    } else if !(1..=period_ms * NANOS_PER_MS).contains(&limit) {
        Some(format!(
            "limit={limit} is not between 1 and one for each nanosecond"
        ))
    } else {
        (cost > limit)
            .then(|| format!("cost={cost} exceeds limit={limit}, so no call would be allowed"))
    };
    if let Some(text) = fault {
        return Err(Error::invalid(text).into());
    }
    // Limits with different periods count apart, so one key can have a limit for each second and one for each day.
    let key = Inner::Rate.key(call.key(), [period_ms])?;
    let now = view.now_ms().saturating_mul(NANOS_PER_MS);
    // `full` is when the whole limit is available again. The time until then is the debt. All are in nanoseconds.
    let [full, stored_limit] = view
        .get(&key)?
        .map_or(Ok([now, limit]), |found| unpack(&found.value))?;
    let rate = Rate::new(limit, period_ms);
    let stored_rate = Rate::new(stored_limit, period_ms);
    // The debt exceeds the burst only if the clock has gone back. That must not refuse calls until it has caught up.
    let stored_debt = u128::from(full.saturating_sub(now)).min(stored_rate.burst);
    let debt = stored_rate.convert(stored_debt, rate);
    let wanted = debt + u128::from(cost) * rate.interval;
    let allowed = wanted <= rate.burst;
    let after = if allowed { wanted } else { debt };
    planted!(RateLimitsForget if after == rate.burst => return Ok(Reply::Bulk(pack([1, 0, 0]))));
    let mut store = |debt: u128, limit: u64| {
        let full = now.saturating_add(saturated(debt));
        let expiry = Expiry::AtMs(full.div_ceil(NANOS_PER_MS).next_multiple_of(EXPIRY_STEP_MS));
        view.put(&key, pack([full, limit]), expiry)
    };
    if after != debt {
        store(after, limit)?;
    } else if stored_debt < full.saturating_sub(now).into() {
        store(stored_debt, stored_limit)?;
    }
    let remaining = rate.burst.saturating_sub(after) / rate.interval;
    // A refused call stores no new limit, so the debt is paid off at the stored rate.
    let retry = rate.convert(wanted.saturating_sub(rate.burst), stored_rate);
    Ok(Reply::Bulk(pack([
        allowed.into(),
        saturated(remaining),
        saturated(retry).div_ceil(NANOS_PER_MS),
    ])))
}

/// The nanoseconds that one call counts for, and that the whole limit does.
#[derive(Clone, Copy)]
struct Rate {
    interval: u128,
    burst: u128,
}

impl Rate {
    fn new(limit: u64, period_ms: u64) -> Self {
        let interval = u128::from((period_ms * NANOS_PER_MS).div_ceil(limit.max(1)));
        Self {
            interval,
            burst: interval * u128::from(limit),
        }
    }

    /// The time that as many calls count for at another rate.
    fn convert(self, nanos: u128, other: Self) -> u128 {
        nanos.saturating_mul(other.interval).div_ceil(self.interval)
    }
}

fn saturated(number: u128) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}
