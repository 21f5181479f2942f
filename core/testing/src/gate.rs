//! Network partitions for test clusters. A wrapper around each node's transport refuses connections between
//! separated nodes, and closes existing ones. It checks only connections that its own node opened, which is
//! enough, since these carry both directions. Clients have no wrapper and reach every node.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::sync::Mutex;
use ringkeep_base::watched::Watched;

use ringkeep_wire::{Duplex, Frame, FrameReceiver, FrameSender, Listener, Outgoing, Transport};

/// The network that the nodes of a cluster share, and its partition into groups.
#[derive(Clone, Debug)]
pub(super) struct Switchboard(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The group of each node. Group 0 has the nodes that no partition names.
    groups: Watched<Vec<usize>>,
    /// Which node listens at each address.
    addresses: Mutex<BTreeMap<String, usize>>,
}

impl Switchboard {
    /// Creates a network in which all nodes reach each other.
    pub(super) fn new(size: usize) -> Self {
        Self(Arc::new(Shared {
            groups: Watched::new(vec![0; size]),
            addresses: Mutex::default(),
        }))
    }

    /// Divides the nodes into groups. Nodes in no group form one more.
    ///
    /// # Errors
    /// `InvalidArgument` if an index is out of range or occurs twice.
    pub(super) fn partition(&self, groups: &[Vec<usize>]) -> Result<()> {
        let size = self.0.groups.look(Vec::len);
        let mut placed = vec![None; size];
        for (group, members) in groups.iter().enumerate() {
            for index in members {
                let place = placed
                    .get_mut(*index)
                    .ok_or_else(|| Error::invalid(format!("there is no node {index} of {size}")))?;
                if place.replace(group + 1).is_some() {
                    return Err(Error::invalid(format!("node {index} is named twice")));
                }
            }
        }
        self.0
            .groups
            .replace(placed.into_iter().map(Option::unwrap_or_default).collect());
        Ok(())
    }

    /// Adds a node. During a partition it is in the group of those that were not named.
    pub(super) fn grow(&self) {
        self.0.groups.change(|groups| groups.push(0));
    }

    /// Ends the partition.
    pub(super) fn heal(&self) {
        self.0.groups.change(|groups| groups.fill(0));
    }

    /// Wraps a node's transport.
    pub(super) fn gate(&self, index: usize, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(Gate {
            board: self.clone(),
            index,
            transport,
        })
    }

    fn listens(&self, address: String, index: usize) {
        self.0.addresses.lock().insert(address, index);
    }

    /// The link to an address, if a node of this network listens there.
    fn wire(&self, from: usize, address: &str) -> Option<Wire> {
        let to = self.0.addresses.lock().get(address).copied()?;
        Some(Wire {
            from,
            to,
            network: Arc::clone(&self.0),
        })
    }
}

/// The link between two nodes.
#[derive(Clone, Debug)]
struct Wire {
    from: usize,
    to: usize,
    network: Arc<Shared>,
}

impl Wire {
    fn is_cut(&self) -> bool {
        self.network.groups.look(|groups| self.apart(groups))
    }

    fn apart(&self, groups: &[usize]) -> bool {
        groups.get(self.from) != groups.get(self.to)
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error::new(
            kind,
            format!(
                "the network between nodes {} and {} is cut",
                self.from, self.to
            ),
        )
    }

    /// Waits until the link is cut.
    async fn until_cut(&self) {
        self.network
            .groups
            .wait(|groups| self.apart(groups).then_some(()))
            .await;
    }
}

#[derive(Debug)]
struct Gate {
    board: Switchboard,
    index: usize,
    transport: Arc<dyn Transport>,
}

impl Transport for Gate {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Duplex>> {
        Box::pin(async move {
            let Some(wire) = self.board.wire(self.index, address) else {
                return self.transport.dial(address).await;
            };
            if wire.is_cut() {
                return Err(wire.error(ErrorKind::Io));
            }
            let Duplex {
                sender,
                receiver,
                remote,
                grant,
            } = self.transport.dial(address).await?;
            let sender = Arc::new(GatedSender {
                wire: wire.clone(),
                sender,
            });
            let receiver = Box::new(GatedReceiver { wire, receiver });
            Ok(Duplex {
                sender,
                receiver,
                remote,
                grant,
            })
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = self.transport.listen(address).await?;
            self.board.listens(listener.address(), self.index);
            Ok(listener)
        })
    }
}

#[derive(Debug)]
struct GatedSender {
    wire: Wire,
    sender: Arc<dyn FrameSender>,
}

impl FrameSender for GatedSender {
    fn send(&self, frame: Outgoing<'_>) -> Result<()> {
        if self.wire.is_cut() {
            return Err(self.wire.error(ErrorKind::Closed));
        }
        self.sender.send(frame)
    }

    fn cork(&self) {
        self.sender.cork();
    }

    fn uncork(&self) {
        self.sender.uncork();
    }

    fn is_idle(&self) -> bool {
        self.sender.is_idle()
    }

    fn close(&self) {
        self.sender.close();
    }
}

#[derive(Debug)]
struct GatedReceiver {
    wire: Wire,
    receiver: Box<dyn FrameReceiver>,
}

impl FrameReceiver for GatedReceiver {
    fn receive_hello(&mut self) -> BoxFuture<'_, Result<Option<Frame>>> {
        Box::pin(async move {
            let wire = self.wire.clone();
            tokio::select! {
                biased;
                () = self.wire.until_cut() => Err(wire.error(ErrorKind::Io)),
                received = self.receiver.receive_hello() => received,
            }
        })
    }

    fn receive<'a>(&'a mut self, into: &'a mut Vec<Frame>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let wire = self.wire.clone();
            tokio::select! {
                biased;
                () = self.wire.until_cut() => Err(wire.error(ErrorKind::Io)),
                received = self.receiver.receive(into) => received,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apart(board: &Switchboard, one: usize, other: usize) -> bool {
        Wire {
            from: one,
            to: other,
            network: Arc::clone(&board.0),
        }
        .is_cut()
    }

    #[test]
    fn nodes_that_no_group_names_stay_together() {
        let board = Switchboard::new(4);
        board.partition(&[vec![1]]).unwrap();
        assert!(apart(&board, 0, 1) && apart(&board, 1, 2));
        assert!(!apart(&board, 0, 2) && !apart(&board, 2, 3));
        board.partition(&[vec![0, 1], vec![2, 3]]).unwrap();
        assert!(!apart(&board, 0, 1) && apart(&board, 0, 2));
        board.heal();
        assert!(!apart(&board, 0, 2));
    }

    #[test]
    fn bad_groups_change_nothing() {
        let board = Switchboard::new(3);
        board.partition(&[vec![0]]).unwrap();
        for bad in [&[vec![3]][..], &[vec![1, 1]], &[vec![1], vec![2, 1]]] {
            assert_eq!(
                board.partition(bad).unwrap_err().kind(),
                ErrorKind::InvalidArgument,
                "{bad:?}"
            );
            assert!(apart(&board, 0, 1) && !apart(&board, 1, 2));
        }
    }
}
