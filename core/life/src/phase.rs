//! The phases of a node, and the table of the changes between them. Whether a member answers is no phase.

/// A phase in the life of a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Phase {
    /// It opens its directory: at the start of its process, or to begin again as another member.
    Launching,
    /// Its directory is empty. It joins a cluster, or founds one.
    Joining,
    /// Its directory belongs to a member. It finds out whether the cluster still has that member.
    Resuming,
    /// Its cluster is new, and has not loaded the archive yet.
    Restoring,
    /// It is an ephemeral member that copies its share of the data.
    Copying,
    /// It is ready, but neither owns nor votes yet.
    Probation,
    /// It is a full member.
    Serving,
    /// It hands over its data.
    Leaving,
    /// It has left, and forwards the requests of its application.
    Left,
    /// It has stopped serving, because a new node claims its place. It uploads its replicas, and awaits the verdict.
    Yielding,
    /// It is no longer a member. It keeps its directory, and asks to join under a new id.
    Applying,
    /// It saves the writes that its cluster may lack.
    SettingAside,
    /// It has stopped for good, and keeps its directory.
    Stopped,
}

impl Phase {
    /// The phases that may follow this one.
    #[must_use]
    pub fn successors(self) -> &'static [Self] {
        use Phase::{
            Applying, Copying, Joining, Launching, Leaving, Left, Probation, Restoring, Resuming,
            Serving, SettingAside, Stopped, Yielding,
        };
        match self {
            Launching => &[Joining, Resuming, Applying, Stopped],
            Joining => &[Restoring, Copying, Serving, Leaving, Launching, Stopped],
            Resuming => &[
                Restoring, Copying, Probation, Serving, Leaving, Yielding, Launching, Stopped,
            ],
            Restoring => &[Copying, Serving, Leaving, Yielding, Launching, Stopped],
            Copying => &[Probation, Serving, Leaving, Yielding, Launching, Stopped],
            Probation => &[Serving, Leaving, Yielding, Launching, Stopped],
            Serving => &[Leaving, Yielding, Launching, Stopped],
            Leaving => &[
                Left, Restoring, Copying, Probation, Serving, Launching, Stopped,
            ],
            Left | Yielding | SettingAside => &[Launching, Stopped],
            Applying => &[SettingAside, Launching, Stopped],
            Stopped => &[],
        }
    }

    /// The name in the status and the log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Launching => "launching",
            Self::Joining => "joining",
            Self::Resuming => "resuming",
            Self::Restoring => "restoring",
            Self::Copying => "copying",
            Self::Probation => "probation",
            Self::Serving => "serving",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Yielding => "yielding",
            Self::Applying => "applying",
            Self::SettingAside => "setting_aside",
            Self::Stopped => "stopped",
        }
    }

    /// Whether the node takes part in a cluster.
    #[must_use]
    pub fn is_member(self) -> bool {
        matches!(self, Self::Resuming | Self::Restoring | Self::Copying) || self.was_ready()
    }

    /// Whether the node has been ready, so that its application runs.
    #[must_use]
    pub fn was_ready(self) -> bool {
        matches!(self, Self::Probation | Self::Serving | Self::Leaving)
    }
}
