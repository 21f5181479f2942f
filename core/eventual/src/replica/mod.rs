//! One node's copies of partitions: reads, merges, mints and lists records, keeps Merkle trees, and stores
//! hints for other owners. It knows nothing of quorums; the coordinator handles those.

mod changes;
mod clock;
mod collect;
mod copies;
mod fallbacks;
mod group;
mod hints;
mod leftover_records;
mod limits;
mod locks;
pub mod merkle;
mod mint;
mod page;
mod prefetch;
mod refusal;
mod renew;
mod retired;
mod sibling_stats;
mod store;
mod stored_trees;
mod table;
mod trees;
mod unsynced;

pub use changes::StoredCopies;
pub use collect::{Settled, is_left_out};
pub use copies::{Copies, CopyId, CopyRole, CopyState};
pub use fallbacks::{FallbackMark, Fallbacks};
pub use hints::{Hint, HintLimits, HintStats, Hints, Noted};
pub use limits::Limits;
pub use locks::PendingFetch;
pub use mint::{Basis, Mint, Minted};
pub use page::{CopySet, PageQuery, RegionPage, ReplicaItem, ReplicaPage};
pub use refusal::Refusal;
pub use sibling_stats::SiblingStats;
pub use store::{Merged, Replica};
pub(crate) use table::Table;
pub use trees::TreeSummary;
