//! The version in use, which determines the formats that members may store and forward. All members support
//! it, even those that are down. It rises automatically after the last member's upgrade and never falls.
//! Likewise, all members run the commands of Redis once the cluster uses them.

use super::next_epoch::NextEpoch;
use ringkeep_base::{Capabilities, Error, ErrorKind, Result, VersionRange};

use super::topology::{Member, Topology};

/// The remedy for a node without the commands of Redis.
pub const ENABLE_REDIS: &str =
    "enable the Cargo feature \"redis\" of the crate ringkeep in its program";

impl NextEpoch {
    /// Returns the next epoch, in which a member has other capabilities after an upgrade or downgrade.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown member, `VersionMismatch` if it lacks one that the cluster uses.
    pub fn with_capabilities(self, id: &str, capabilities: Capabilities) -> Result<Topology> {
        self.check_capabilities(capabilities)?;
        let mut next = self;
        let Some(member) = next.members.values_mut().find(|member| member.id == id) else {
            return Err(Error::invalid(format!(
                "node {id} is not a member: `ringkeep status` shows the ids"
            )));
        };
        member.capabilities = capabilities;
        Ok(next.0)
    }

    /// Returns the next epoch, from which on the cluster uses the commands of Redis.
    ///
    /// # Errors
    /// The same as for `check_members_run_redis`.
    pub fn with_redis(self) -> Result<Topology> {
        self.check_members_run_redis()?;
        Ok(Topology {
            uses_redis: true,
            ..self.0
        })
    }
}

impl Topology {
    /// Checks that a node supports the version and the features in use.
    ///
    /// # Errors
    /// `VersionMismatch` with instructions.
    pub fn check_capabilities(&self, capabilities: Capabilities) -> Result<()> {
        if self.uses_redis && !capabilities.redis {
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
    pub fn check_members_run_redis(&self) -> Result<()> {
        for member in self.members.values() {
            if !member.capabilities.redis && !self.is_removed(member.number) {
                let text = format!(
                    "member {} was built without Redis commands: {ENABLE_REDIS}, or let it leave",
                    member.id
                );
                return Err(Error::new(ErrorKind::VersionMismatch, text));
            }
        }
        Ok(())
    }

    fn check_versions(&self, versions: VersionRange) -> Result<()> {
        let version = self.version;
        if versions.contains(version) {
            return Ok(());
        }
        let advice = if versions.most < version {
            "upgrade the node".to_owned()
        } else {
            format!(
                "upgrade every member to a program that uses version {} first",
                versions.least
            )
        };
        let text =
            format!("the cluster uses version {version}, this node can use {versions}: {advice}");
        Err(Error::new(ErrorKind::VersionMismatch, text))
    }

    /// Returns the members that do not support the latest version that others support.
    #[must_use]
    pub fn held_back_by(&self) -> Vec<&Member> {
        let members = || {
            self.members
                .values()
                .filter(|member| !self.is_removed(member.number))
        };
        let most = members()
            .map(|member| member.capabilities.versions.most)
            .max()
            .unwrap_or(0);
        members()
            .filter(|member| member.capabilities.versions.most < most)
            .collect()
    }

    /// Raises the version in use to the latest one that all members support. Removed members do not count, as
    /// they never return.
    #[must_use]
    pub fn with_common_version(mut self) -> Self {
        let members = self
            .members
            .values()
            .filter(|member| !self.is_removed(member.number));
        let common = members
            .map(|member| member.capabilities.versions.most)
            .min();
        self.version = self.version.max(common.unwrap_or(0));
        self
    }
}
