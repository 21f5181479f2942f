//! The version in use, which determines the formats that members may store and forward. All members support
//! it, even those that are down. It rises automatically after the last member's upgrade and never falls.

use super::next_epoch::NextEpoch;
use ringkeep_base::{Error, ErrorKind, Result, VersionRange};

use super::topology::{Member, Topology};

impl NextEpoch {
    /// Returns the next epoch, in which a member supports other versions after an upgrade or downgrade.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown member, `VersionMismatch` without support for the version in use.
    pub fn with_versions(self, id: &str, versions: VersionRange) -> Result<Topology> {
        self.check_versions(versions)?;
        let mut next = self;
        let member = next.members.values_mut().find(|member| member.id == id);
        member
            .ok_or_else(|| {
                Error::invalid(format!("node {id} is not a member: `ringkeep status` shows the ids"))
            })?
            .versions = versions;
        Ok(next.0)
    }
}

impl Topology {
    /// Checks that a node supports the version in use.
    ///
    /// # Errors
    /// `VersionMismatch` with instructions.
    pub fn check_versions(&self, versions: VersionRange) -> Result<()> {
        let version = self.version;
        if versions.contains(version) {
            return Ok(());
        }
        let advice = if versions.most < version {
            "upgrade the node".to_owned()
        } else {
            format!("upgrade every member to a program that uses version {} first", versions.least)
        };
        let text = format!("the cluster uses version {version}, this node can use {versions}: {advice}");
        Err(Error::new(ErrorKind::VersionMismatch, text))
    }

    /// Returns the members that do not support the latest version that others support.
    #[must_use]
    pub fn held_back_by(&self) -> Vec<&Member> {
        let there = || self.members.values().filter(|member| !self.is_removed(member.number));
        let most = there().map(|member| member.versions.most).max().unwrap_or(0);
        there().filter(|member| member.versions.most < most).collect()
    }

    /// Raises the version in use to the latest one that all members support. Removed members do not count, as
    /// they never return.
    #[must_use]
    pub fn with_common_version(mut self) -> Self {
        let there = self.members.values().filter(|member| !self.is_removed(member.number));
        let common = there.map(|member| member.versions.most).min();
        self.version = self.version.max(common.unwrap_or(0));
        self
    }
}
