//! Repair: brings the copies of a partition back into agreement. Hinted handoff delivers missed writes,
//! and fallback copies are drained to the owners. Anti-entropy compares copies in the background by
//! Merkle trees, or by listing all keys where no trees are known. Tombstones that every owner holds are
//! collected.

mod anti_entropy;
mod collect;
mod cross_dc;
mod damage;
mod drain;
mod exchange;
mod gc_participant;
mod handoff;
mod handoff_scheduler;
mod hint_state;
mod ingest;
mod load;
mod merkle;
mod pace;
mod rebalance;
mod sweep;
mod transfer;
mod whole;

pub use anti_entropy::AntiEntropy;
pub use collect::{Collected, Collector};
pub use cross_dc::{CrossDcReplicator, Shipped};
pub use drain::Drain;
pub(crate) use exchange::too_slow;
pub use exchange::{Exchange, Exchanged};
pub use gc_participant::GcParticipant;
pub use handoff::{Handoff, Round};
pub use handoff_scheduler::{Comparison, HandoffScheduler};
pub(crate) use ingest::Delivery;
pub use load::{ArchivedRecord, RecordLoad};
pub use rebalance::Rebalance;
pub use sweep::Sweep;
