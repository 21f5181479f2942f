//! The version in use, which determines the formats that members may store and forward. All members support
//! it, even those that are down. It never falls, so it rises only when an upgrade is finished (decision 0025).
//! Likewise, all members run the commands of Redis once the cluster uses them.

use super::next_epoch::NextEpoch;
use ringkeep_base::{Capabilities, Error, ErrorKind, Result, VersionRange};

use super::member::Member;
use super::topology::Topology;

/// The remedy for a node without the commands of Redis.
pub const ENABLE_REDIS: &str =
    "enable the Cargo feature \"redis\" of the crate ringkeep in its program";

impl NextEpoch {
    /// Returns the next epoch, in which a member has other capabilities after an upgrade or downgrade.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown member, `VersionMismatch` if it lacks one that the cluster uses.
    pub fn with_capabilities(self, id: &str, capabilities: Capabilities) -> Result<Topology> {
        self.compatibility().check_capabilities(capabilities)?;
        let mut next = self;
        let Some(member) = next.members.values_mut().find(|member| member.id == id) else {
            return Err(Error::invalid(format!(
                "node {id} is not a member: `ringkeep status` shows the ids"
            )));
        };
        member.capabilities = capabilities;
        Ok(next.0)
    }

    /// Lets the next epoch use at least this version.
    ///
    /// # Errors
    /// `VersionMismatch` with the id of a member that does not support it.
    pub(super) fn raise_version(&mut self, version: u8) -> Result<()> {
        if version <= self.version {
            return Ok(());
        }
        if let Some(member) = self.compatibility().members_without(version).first() {
            let text = format!(
                "member {} does not support version {version}: upgrade it, or remove it",
                member.id
            );
            return Err(Error::new(ErrorKind::VersionMismatch, text));
        }
        self.version = version;
        self.upgrade_waited_ms = 0;
        Ok(())
    }

    /// Returns the next epoch, from which on the cluster uses this version.
    ///
    /// # Errors
    /// `VersionMismatch` with the id of a member that does not support it.
    pub fn with_version(mut self, version: u8) -> Result<Topology> {
        self.raise_version(version)?;
        Ok(self.0)
    }

    /// Returns the next epoch, in which the pending version has waited this long.
    #[must_use]
    pub fn with_upgrade_waited(self, upgrade_waited_ms: u64) -> Topology {
        Topology {
            upgrade_waited_ms,
            ..self.0
        }
    }

    /// Returns the next epoch, from which on the cluster uses the commands of Redis.
    ///
    /// # Errors
    /// The same as for `check_members_run_redis`.
    pub fn with_redis(self) -> Result<Topology> {
        self.compatibility().check_members_run_redis()?;
        Ok(Topology {
            uses_redis: true,
            ..self.0
        })
    }
}

impl Topology {
    /// See [`Compatibility`].
    #[must_use]
    #[inline]
    pub fn compatibility(&self) -> Compatibility<'_> {
        Compatibility { topology: self }
    }

    /// Lets the wait for the next version begin again if a member lacks it, such as after a rollback.
    #[must_use]
    pub fn with_upgrade_wait_checked(mut self) -> Self {
        if self.compatibility().pending_version().is_none() {
            self.upgrade_waited_ms = 0;
        }
        self
    }
}

/// The versions and features that the members support.
#[derive(Clone, Copy, Debug)]
pub struct Compatibility<'a> {
    topology: &'a Topology,
}

impl<'a> Compatibility<'a> {
    /// Checks that a node supports the version and the features in use.
    ///
    /// # Errors
    /// `VersionMismatch` with instructions.
    pub fn check_capabilities(self, capabilities: Capabilities) -> Result<()> {
        if self.topology.uses_redis && !capabilities.redis {
            let text = format!(
                "the cluster uses Redis commands, and this node was built without them: {ENABLE_REDIS}"
            );
            return Err(Error::new(ErrorKind::VersionMismatch, text));
        }
        self.check_versions(capabilities.versions)
    }

    /// Checks that every member runs the commands of Redis. Any of them may become a leader.
    ///
    /// # Errors
    /// `VersionMismatch` with the id of a member that does not.
    pub fn check_members_run_redis(self) -> Result<()> {
        for member in self.topology.members.values() {
            if !member.capabilities.redis && !self.topology.is_removed(member.number) {
                let text = format!(
                    "member {} was built without Redis commands: {ENABLE_REDIS}, or let it leave",
                    member.id
                );
                return Err(Error::new(ErrorKind::VersionMismatch, text));
            }
        }
        Ok(())
    }

    fn check_versions(self, versions: VersionRange) -> Result<()> {
        let version = self.topology.version;
        if versions.contains(version) {
            return Ok(());
        }
        let advice = if versions.most < version {
            "upgrade the node".to_owned()
        } else {
            format!(
                "first run a release that supports versions {version} and {}, and `ringkeep cluster finish-upgrade`",
                versions.least
            )
        };
        let text =
            format!("the cluster uses version {version}, this node can use {versions}: {advice}");
        Err(Error::new(ErrorKind::VersionMismatch, text))
    }

    /// Returns the members that do not support a version. Removed members do not count, as they never return.
    #[must_use]
    pub fn members_without(self, version: u8) -> Vec<&'a Member> {
        let lacks = |member: &&Member| {
            !self.topology.is_removed(member.number)
                && !member.capabilities.versions.contains(version)
        };
        self.topology.members.values().filter(lacks).collect()
    }

    /// Returns the version after the one in use, if any member supports it.
    #[must_use]
    pub fn next_version(self) -> Option<u8> {
        let next = self.topology.version.checked_add(1)?;
        let supports = |member: &Member| {
            !self.topology.is_removed(member.number) && member.capabilities.versions.contains(next)
        };
        self.topology.members.values().any(supports).then_some(next)
    }

    /// Returns the version after the one in use, if all members support it.
    #[must_use]
    pub fn pending_version(self) -> Option<u8> {
        self.next_version()
            .filter(|next| self.members_without(*next).is_empty())
    }
}
