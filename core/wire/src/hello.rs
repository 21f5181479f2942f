//! The hello is the first frame of each side, and the only one that is parsed before the peer is identified.
//! Its sizes and layout never change, so that any two versions can read it. The peers then use the highest
//! protocol version that both support. `Handler::greet` decides whether to accept the peer.

use bytes::{BufMut, Bytes};

use super::codec::{Reader, clipped, put_epoch, put_short_bytes};
use super::frame::HEADER_BYTES;
use super::token::Token;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{ClusterId, Epoch, NodeNumber, Time};
use ringkeep_base::settings::CLUSTER_NAME_BYTES_MAX;
use ringkeep_base::versions::VersionRange;

/// Size of a hello in bytes. Zeros fill the space after its fields. It exceeds an Ethernet frame, so that no connection
/// opens over a link that drops large packets (RFC 2923). IS-IS pads its hellos for the same reason.
const HELLO_BYTES: usize = 2_048;

/// Size of a large hello, which fills a jumbo frame. If each dial had one, they could fill a thin link.
pub const HELLO_BYTES_MAX: usize = 9_216;

/// Maximum size of the first frame in bytes, including its header.
pub const FIRST_BYTES_MAX: usize = HEADER_BYTES + HELLO_BYTES_MAX;

/// The frame version before the peers have agreed on one.
pub(super) const VERSION_NONE: u8 = 0;

const MAGIC: [u8; 4] = *b"RKEE";
/// Enough for a host name of 253 bytes and a port.
const ADDRESS_BYTES_MAX: usize = 260;
const ID_BYTES_MAX: usize = 64;

/// The role of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A node of the cluster.
    Member,
    /// A client. It owns no data.
    Client,
    /// A node that wants to join the cluster.
    Joiner,
}

/// The first message of each side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The supported protocol versions.
    pub versions: VersionRange,
    /// The sender's role.
    pub role: Role,
    /// The sender's cluster, if it knows one.
    pub cluster: Option<ClusterId>,
    /// The sender's node number, if it is a member.
    pub number: Option<NodeNumber>,
    /// How often the sender has been started.
    pub start: u64,
    /// A random number drawn at each start.
    pub nonce: u64,
    /// The sender's listen address, at most 260 bytes. Empty if it does not listen.
    pub address: String,
    /// The epoch of the newest topology that the sender knows.
    pub epoch: Epoch,
    /// The sender's current time.
    pub now: Time,
    /// The sender's permanent id, at most 64 bytes.
    pub id: String,
    /// Authenticates a client without a certificate. Sent only over TLS.
    pub token: Option<Token>,
    /// The configured cluster name, at most 64 bytes. Empty if none is set.
    pub cluster_name: String,
    /// Whether it has `HELLO_BYTES_MAX`, because the link may drop large packets.
    pub is_large: bool,
}

const FLAG_CLUSTER: u8 = 1;
const FLAG_NUMBER: u8 = 2;

impl Hello {
    /// Creates the hello of a client that knows no cluster yet.
    #[must_use]
    pub fn client(nonce: u64) -> Self {
        Self {
            versions: VersionRange::SUPPORTED,
            role: Role::Client,
            cluster: None,
            number: None,
            start: 0,
            nonce,
            address: String::new(),
            epoch: Epoch::default(),
            now: Time(0),
            id: String::new(),
            token: None,
            cluster_name: String::new(),
            is_large: false,
        }
    }

    /// Checks that both sides use the same cluster name. An empty name matches every other.
    ///
    /// # Errors
    /// `InvalidArgument` with both names.
    pub fn check_cluster_name(&self, ours: &str) -> Result<()> {
        if ours.is_empty() || self.cluster_name.is_empty() || ours == self.cluster_name {
            return Ok(());
        }
        let theirs = &self.cluster_name;
        Err(Error::invalid(format!(
            "the cluster names differ: {ours:?} here, {theirs:?} on the other side. Check cluster_name and \
            the addresses"
        )))
    }

    /// Appends the encoded hello. Texts that exceed their limits are truncated.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let bytes = if self.is_large {
            HELLO_BYTES_MAX
        } else {
            HELLO_BYTES
        };
        let end = out.len() + bytes;
        out.put_slice(&MAGIC);
        out.put_slice(&[self.versions.least, self.versions.most]);
        out.put_u8(match self.role {
            Role::Member => 1,
            Role::Client => 2,
            Role::Joiner => 3,
        });
        let cluster = if self.cluster.is_some() {
            FLAG_CLUSTER
        } else {
            0
        };
        let number = if self.number.is_some() {
            FLAG_NUMBER
        } else {
            0
        };
        out.put_u8(cluster | number);
        out.put_slice(&self.cluster.unwrap_or_default().0);
        out.put_u32_le(self.number.unwrap_or_default().0);
        out.put_u64_le(self.start);
        out.put_u64_le(self.nonce);
        put_epoch(out, self.epoch);
        out.put_u64_le(self.now.0);
        put_short_bytes(out, clipped(&self.address, ADDRESS_BYTES_MAX).as_bytes());
        put_short_bytes(out, clipped(&self.id, ID_BYTES_MAX).as_bytes());
        put_short_bytes(
            out,
            self.token.as_ref().map_or("", Token::reveal).as_bytes(),
        );
        put_short_bytes(
            out,
            clipped(&self.cluster_name, CLUSTER_NAME_BYTES_MAX).as_bytes(),
        );
        out.resize(end, 0);
    }

    /// Decodes a hello. Ignores bytes after the known fields, which later versions may use.
    ///
    /// # Errors
    /// `Corruption` if the body is not a valid hello.
    pub fn decode(body: Bytes) -> Result<Self> {
        let is_large = body.len() == HELLO_BYTES_MAX;
        if !is_large && body.len() != HELLO_BYTES {
            return Err(Error::corrupt(format!(
                "a hello has {HELLO_BYTES} or {HELLO_BYTES_MAX} bytes, not {}",
                body.len()
            )));
        }
        let mut reader = Reader::new(body);
        if reader.array()? != MAGIC {
            return Err(Error::corrupt(
                "the other side does not speak this protocol",
            ));
        }
        let versions = VersionRange {
            least: reader.u8()?,
            most: reader.u8()?,
        };
        let role = match reader.u8()? {
            1 => Role::Member,
            2 => Role::Client,
            3 => Role::Joiner,
            other => return Err(Error::corrupt(format!("hello of the unknown role {other}"))),
        };
        let flags = reader.u8()?;
        let cluster = ClusterId(reader.array()?);
        let number = NodeNumber(reader.u32()?);
        Ok(Self {
            versions,
            role,
            cluster: (flags & FLAG_CLUSTER != 0).then_some(cluster),
            number: (flags & FLAG_NUMBER != 0).then_some(number),
            start: reader.u64()?,
            nonce: reader.u64()?,
            epoch: reader.epoch()?,
            now: reader.time()?,
            address: reader.text(ADDRESS_BYTES_MAX)?,
            id: reader.text(ID_BYTES_MAX)?,
            token: Some(reader.text(Token::BYTES_MAX)?)
                .filter(|text| !text.is_empty())
                .map(Token::new)
                .transpose()?,
            cluster_name: reader.text(CLUSTER_NAME_BYTES_MAX)?,
            is_large,
        })
    }
}
