//! The life of a member, from `open` to `close`, as one state machine without I/O.
//!
//! [`Life::step`] takes an [`Event`] and returns [`Action`]s, which the driver in the crate `node` carries out.
//! `tests/models/src/life` runs the same code under all orders of a few faults. It checks these promises:
//!
//! 1. No member erases its directory without a [`Proof`].
//! 2. A member that was not declared dead keeps serving during a recovery.
//! 3. No member is declared dead while it runs and reaches the archive.
//! 4. A cluster with data never gives way to a head alone.
//! 5. Every wait for the dead has an end.
//! 6. A member that waits says for what, as a [`Wait`].
//!
//! Members agree on a death through the [`Roster`] in the archive's head. `docs/decisions/0066-life.md` has the reasons.

mod claims;
mod event;
mod former;
mod life;
mod phase;
mod proof;
mod roster;
mod times;
mod wait;

pub use event::{
    Action, Admission, Config, Directory, Event, Founding, HeadView, Loader, Presence, Probe, View,
};
pub use former::{Cause, Former};
pub use life::Life;
pub use phase::Phase;
pub use proof::{Proof, Unsaved};
pub use roster::{Claim, Member, Reach, Renewal, Roster, Verdict, Waits};
pub use times::Times;
pub use wait::Wait;
