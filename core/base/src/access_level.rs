//! Access levels of peers, and the certificate names that grant them.

use std::fmt;

use serde::Deserialize;

/// The access level of a peer. Each level includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessLevel {
    /// No access: the peer has neither a certificate with a known name nor a valid token.
    #[serde(skip)]
    Nobody,
    /// Reads values and the state of the cluster.
    Reader,
    /// Writes values.
    Writer,
    /// Changes buckets and members, and starts tasks such as repairs.
    Admin,
    /// Is a member or joins as one. Other members trust its records and its messages about members.
    #[serde(skip)]
    Member,
}

impl AccessLevel {
    /// All levels that a certificate can grant, highest first.
    pub const ALL: [Self; 4] = [Self::Member, Self::Admin, Self::Writer, Self::Reader];

    /// The DNS name in a certificate that grants this level.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Member => "member.ringkeep",
            Self::Admin => "admin.ringkeep",
            Self::Writer => "writer.ringkeep",
            Self::Reader => "reader.ringkeep",
            Self::Nobody => "",
        }
    }
}

impl fmt::Display for AccessLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name().split('.').next().unwrap_or_default())
    }
}
