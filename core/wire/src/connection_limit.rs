//! Limits the open connections of a server, in total and per IP address. Unfinished handshakes get at most
//! half of the slots, so that they cannot lock out others. The oldest one is evicted first.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringkeep_base::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::limits::Limits;

/// Maximum number of connections per address with a pending handshake. Connection pools open fewer at once.
const PENDING_PER_ADDRESS_MAX: u32 = 256;

#[derive(Debug, Default)]
struct Taken {
    open: u32,
    /// Connections with a pending handshake, oldest first.
    pending: BTreeMap<u64, PendingHandshake>,
    next: u64,
    by_address: BTreeMap<IpAddr, AddressCounts>,
}

#[derive(Debug, Default)]
struct AddressCounts {
    open: u32,
    /// How many of the open connections have a pending handshake.
    pending: u32,
}

#[derive(Debug)]
struct PendingHandshake {
    address: Option<IpAddr>,
    /// Cancelled when another connection takes the slot.
    evicted: CancellationToken,
}

impl Taken {
    fn pending_of(&self, address: IpAddr) -> u32 {
        self.by_address
            .get(&address)
            .map_or(0, |counts| counts.pending)
    }

    /// Removes a pending handshake that has ended. Returns false if the connection was evicted before.
    fn end_handshake(&mut self, number: u64) -> bool {
        let Some(handshake) = self.pending.remove(&number) else {
            return false;
        };
        if let Some(address) = handshake.address
            && let Some(counts) = self.by_address.get_mut(&address)
        {
            counts.pending -= 1;
        }
        true
    }

    fn close(&mut self, address: Option<IpAddr>) {
        self.open -= 1;
        let Some(address) = address else { return };
        if let Some(counts) = self.by_address.get_mut(&address) {
            counts.open -= 1;
            if counts.open == 0 {
                self.by_address.remove(&address);
            }
        }
    }

    /// Evicts the connection whose handshake has been pending for longest, optionally only from one address.
    fn evict(&mut self, address: Option<IpAddr>) -> bool {
        let mut oldest = self
            .pending
            .iter()
            .filter(|(_, handshake)| address.is_none() || handshake.address == address);
        let Some((&number, handshake)) = oldest.next() else {
            return false;
        };
        handshake.evicted.cancel();
        let address = handshake.address;
        self.end_handshake(number);
        self.close(address);
        true
    }
}

/// The connection slots of a server.
#[derive(Clone, Debug)]
pub struct ConnectionLimit {
    taken: Arc<Mutex<Taken>>,
    limits: Limits,
}

/// The slot of one connection. Dropping it frees the slot.
#[derive(Debug)]
pub struct ConnectionPermit {
    taken: Arc<Mutex<Taken>>,
    address: Option<IpAddr>,
    /// The key of its pending handshake.
    number: u64,
    /// Whether it has finished its handshake without being evicted.
    known: AtomicBool,
    evicted: CancellationToken,
}

impl ConnectionLimit {
    /// Creates slots according to the limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            taken: Arc::default(),
            limits,
        }
    }

    /// Number of connections that have finished the handshake.
    #[must_use]
    pub fn known(&self) -> u32 {
        let taken = self.taken.lock();
        taken.open - u32::try_from(taken.pending.len()).unwrap_or(taken.open)
    }

    /// Whether a further client leaves an eighth of the slots to the members.
    pub(crate) fn has_room_for_client(&self) -> bool {
        self.known() < self.limits.connections_max - self.limits.connections_max / 8
    }

    /// Number of open connections.
    #[must_use]
    pub fn open(&self) -> u32 {
        self.taken.lock().open
    }

    /// Takes a slot for a new connection. If too many handshakes are pending, the oldest one is evicted.
    ///
    /// # Errors
    /// A text that names the limit that was reached.
    pub fn take(&self, address: Option<IpAddr>) -> Result<ConnectionPermit, String> {
        let mut taken = self.taken.lock();
        let Limits {
            connections_max,
            connections_per_address_max,
            ..
        } = self.limits;
        // Check the address first, so that a connection above its limit evicts no other address.
        if let Some(address) = address {
            let open = taken
                .by_address
                .get(&address)
                .map_or(0, |counts| counts.open);
            let full = open >= connections_per_address_max;
            if (full || taken.pending_of(address) >= PENDING_PER_ADDRESS_MAX)
                && !taken.evict(Some(address))
            {
                return Err(format!(
                    "{connections_per_address_max} connections of {address} are open"
                ));
            }
        }
        // Reserve half of the slots for connections that have finished the handshake.
        let crowded = taken.pending.len() > connections_max as usize / 2;
        if (taken.open >= connections_max || crowded) && !taken.evict(None) {
            return Err(format!("{connections_max} connections are open"));
        }
        if let Some(address) = address {
            let counts = taken.by_address.entry(address).or_default();
            counts.open += 1;
            counts.pending += 1;
        }
        let number = taken.next;
        let evicted = CancellationToken::new();
        taken.next += 1;
        taken.open += 1;
        taken.pending.insert(
            number,
            PendingHandshake {
                address,
                evicted: evicted.clone(),
            },
        );
        Ok(ConnectionPermit {
            taken: Arc::clone(&self.taken),
            address,
            number,
            known: AtomicBool::new(false),
            evicted,
        })
    }
}

impl ConnectionPermit {
    /// Marks the handshake as finished. The connection cannot be evicted any more. Returns false if it was
    /// evicted before: it must close.
    pub fn finish_handshake(&self) -> bool {
        if self.taken.lock().end_handshake(self.number) {
            self.known.store(true, Ordering::Relaxed);
        }
        self.known.load(Ordering::Relaxed)
    }

    /// Resolves when the connection has been evicted and must close.
    pub fn evicted(&self) -> impl Future<Output = ()> + use<> {
        self.evicted.clone().cancelled_owned()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        // If neither holds, the connection was evicted, and that has freed its slot.
        if taken.end_handshake(self.number) || self.known.load(Ordering::Relaxed) {
            taken.close(self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_can_only_use_its_share_of_the_connections() {
        let limits = Limits {
            connections_max: 10,
            connections_per_address_max: 4,
            ..Limits::default()
        };
        let connections = ConnectionLimit::new(limits);
        let one = Some(IpAddr::from([10, 0, 0, 1]));
        let other = Some(IpAddr::from([10, 0, 0, 2]));
        let known = |address| {
            let permit = connections.take(address).unwrap();
            assert!(permit.finish_handshake() && permit.finish_handshake());
            permit
        };
        let mut taken: Vec<_> = (0..4).map(|_| known(one)).collect();
        assert!(connections.take(one).unwrap_err().contains("10.0.0.1"));
        taken.extend((0..6).map(|_| known(None)));
        assert!(
            connections
                .take(other)
                .unwrap_err()
                .contains("10 connections")
        );
        drop(taken);
        let taken = connections.taken.lock();
        assert_eq!(
            (taken.open, taken.pending.len(), taken.by_address.len()),
            (0, 0, 0)
        );
    }

    #[test]
    fn a_new_connection_evicts_only_the_oldest_pending_handshake() {
        let limits = Limits {
            connections_max: 100,
            connections_per_address_max: 4,
            ..Limits::default()
        };
        let connections = ConnectionLimit::new(limits);
        let address = Some(IpAddr::from([10, 0, 0, 1]));
        let known = connections.take(address).unwrap();
        assert!(known.finish_handshake());
        let silent: Vec<_> = (0..3).map(|_| connections.take(address).unwrap()).collect();
        let next = connections.take(address).unwrap();
        let evicted = |permit: &ConnectionPermit| permit.evicted.is_cancelled();
        assert_eq!(
            silent.iter().map(evicted).collect::<Vec<_>>(),
            [true, false, false]
        );
        assert!(!evicted(&known) && !evicted(&next));
        assert!(
            !silent[0].finish_handshake(),
            "it finishes its handshake too late"
        );
        drop((silent, next));
        assert_eq!((connections.open(), connections.known()), (1, 1));
    }

    #[test]
    fn a_refused_connection_evicts_no_other() {
        let limits = Limits {
            connections_max: 3,
            connections_per_address_max: 2,
            ..Limits::default()
        };
        let connections = ConnectionLimit::new(limits);
        let one = Some(IpAddr::from([10, 0, 0, 1]));
        let other = Some(IpAddr::from([10, 0, 0, 2]));
        let known = [
            connections.take(one).unwrap(),
            connections.take(one).unwrap(),
        ];
        assert!(known.iter().all(ConnectionPermit::finish_handshake));
        let silent = connections.take(other).unwrap();
        assert!(connections.take(one).is_err());
        assert!(!silent.evicted.is_cancelled());
    }
}
