//! The operator's `recover`. It ends whichever wait this node cannot end by itself, and can show its plan first.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::Administration;
use crate::archive;
use crate::archive::{Check, HeadWriter, Plan};
use ringkeep_archive::Head;
use ringkeep_base::dates::rfc3339;
use ringkeep_base::{Epoch, Error, Result};
use ringkeep_peers::{TopologySource, no_cluster};

/// The thing that `recover` does.
pub(super) enum Remedy {
    /// Go on without the members that do not answer.
    Recover(Box<Plan>),
    /// Give this new cluster the archive of one that has not closed.
    TakeOver(Arc<Head>),
    /// Let shards serve that cannot be loaded. It has the `forced` of their topology, and the reason.
    EndLoad(Epoch, Error),
}

impl Administration {
    pub(super) async fn plan_recovery(&self) -> Result<Remedy> {
        let core = self.core()?;
        let topology = self.topology.current().ok_or_else(no_cluster)?;
        if let Some(head) = archive::head_to_take_over(&core).await? {
            return Ok(Remedy::TakeOver(head));
        }
        let obstacle = self.archive_status.load_obstacle();
        if !topology.loading.is_empty() && !obstacle.retryable() {
            return Ok(Remedy::EndLoad(topology.forced, obstacle));
        }
        Ok(Remedy::Recover(Box::new(Plan::of_operator(&core).await?)))
    }
}

impl Remedy {
    pub(super) async fn carry_out(&self, administration: &Administration) -> Result<()> {
        let core = administration.core()?;
        let writer = || {
            HeadWriter::of(&core)
                .ok_or_else(|| Error::invalid("this node lacks the setting archive"))
        };
        match self {
            Self::Recover(plan) => plan.force(&core).await,
            Self::TakeOver(head) => {
                let at_once = head
                    .roster
                    .members
                    .iter()
                    .map(|member| (member.id.clone(), Duration::ZERO));
                writer()?.take_over(&at_once.collect(), Check::Head).await
            }
            Self::EndLoad(forced, _) => writer()?.abandon_load(*forced).await,
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recover(plan) => plan.fmt(f),
            Self::TakeOver(head) => {
                let ids =
                    Vec::from_iter(head.roster.members.iter().map(|member| member.id.as_str()));
                let reach = head.reach();
                write!(
                    f,
                    "declared dead: {}. This cluster takes over their archive. Strong buckets may lose writes since {}, \
                     and eventual ones since {}",
                    ids.join(", "),
                    rfc3339(reach.strong_ms),
                    rfc3339(reach.eventual_ms)
                )
            }
            Self::EndLoad(_, obstacle) => write!(
                f,
                "{}. Its shards serve with the keys that they have now, and may lack writes of any age",
                obstacle.message()
            ),
        }
    }
}
