//! Rate limits by the generic cell rate algorithm (GCRA; ITU-T I.371). The state is one number: the time at which the
//! whole limit is available again.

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
        Some(format!("per={period_ms} ms is not between 1 ms and 366 days"))
    } else if !(1..=period_ms * NANOS_PER_MS).contains(&limit) {
        Some(format!("limit={limit} is not between 1 and one for each nanosecond"))
    } else {
        (cost > limit).then(|| format!("cost={cost} exceeds limit={limit}, so no call would be allowed"))
    };
    if let Some(text) = fault {
        return Err(Error::invalid(text).into());
    }
    // Limits with different periods count apart, so one key can have a limit for each second and one for each day.
    let key = Inner::Rate.key(call.key(), [period_ms])?;
    let (now, interval) =
        (view.now_ms().saturating_mul(NANOS_PER_MS), (period_ms * NANOS_PER_MS).div_ceil(limit));
    let [full] = view.get(&key)?.map_or(Ok([now]), |found| unpack(&found.value))?;
    let (burst, stored) = (interval * limit, full.saturating_sub(now));
    // The debt exceeds the burst only if the clock has gone back. That must not refuse calls until it has caught up.
    let debt = stored.min(burst);
    let allowed = debt + cost * interval <= burst;
    let after = if allowed { debt + cost * interval } else { debt };
    planted!(RateLimitsForget if after == burst => return Ok(Reply::Bulk(pack([1, 0, 0]))));
    if after != stored {
        let full = now.saturating_add(after);
        let expiry = Expiry::AtMs(full.div_ceil(NANOS_PER_MS).next_multiple_of(EXPIRY_STEP_MS));
        view.put(&key, pack([full]), expiry)?;
    }
    let retry_ms = (debt + cost * interval).saturating_sub(burst).div_ceil(NANOS_PER_MS);
    Ok(Reply::Bulk(pack([u64::from(allowed), (burst - after) / interval, retry_ms])))
}
