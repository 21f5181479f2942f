//! The causal context of a write: the versions that the writer has seen and therefore replaces.

use bytes::Bytes;

use super::cursor::{Cursor, put_entry};
use super::version::Clock;
use ringkeep_base::{Actor, Dot, Error, Result, Time};

/// A version vector and one separate dot, as in dotted version vectors (Preguiça et al., 2012).
///
/// The writer's own last write cannot be an entry of the clock. An entry covers all earlier writes of the
/// same copy, including concurrent ones that the writer has not seen.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CausalContext {
    /// The versions that the writer has read.
    pub clock: Clock,
    /// The writer's own last write.
    pub write: Option<Dot>,
}

impl CausalContext {
    /// The greatest time in the clock and the write.
    #[must_use]
    pub fn greatest(&self) -> Time {
        self.clock
            .greatest()
            .max(self.write.map_or(Time(0), |write| write.time))
    }

    /// Encodes the context for messages and context tokens.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let clock = self.clock.encode();
        let Some(Dot { actor, time }) = self.write else {
            return clock;
        };
        let mut out = clock.to_vec();
        put_entry(&mut out, actor, time);
        Bytes::from(out)
    }

    /// Decodes the output of `encode`.
    ///
    /// # Errors
    /// `Corruption` as for `Clock::decode`.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut cursor = Cursor::new(bytes);
        let clock = Clock::read_versioned(&mut cursor)?;
        let mut write = None;
        if cursor.remaining() > 0 {
            let (actor, time): (Actor, Time) = cursor.entry()?;
            write = Some(Dot { time, actor });
        }
        match cursor.remaining() {
            0 => Ok(Self { clock, write }),
            left => Err(Error::corrupt(format!("{left} bytes follow the context"))),
        }
    }
}

impl From<Clock> for CausalContext {
    fn from(clock: Clock) -> Self {
        Self { clock, write: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::siblings::tests::dot;

    #[test]
    fn a_context_round_trips_and_damage_is_refused() {
        let clock: Clock = [dot(1, 5), dot(2, 3)].into_iter().collect();
        for write in [None, Some(dot(2, 9))] {
            let context = CausalContext {
                clock: clock.clone(),
                write,
            };
            let bytes = context.encode();
            assert_eq!(CausalContext::decode(&bytes).unwrap(), context);
            for bad in [&bytes[..bytes.len() - 1], &[&bytes[..], &[0]].concat()] {
                assert!(CausalContext::decode(bad).is_err(), "{bad:?}");
            }
        }
        assert_eq!(
            CausalContext {
                clock,
                write: Some(dot(7, 11))
            }
            .greatest(),
            Time(11)
        );
    }
}
