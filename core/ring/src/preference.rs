//! Preference lists: the ordered nodes of a partition. The first N are the owners, the next N the fallbacks.
//! Buckets with replicas per data centre use the list of each one, others the merged list of all.

use smallvec::SmallVec;

use ringkeep_base::{NodeNumber, PartitionId};

use super::placement::Placement;
use super::replicas::Replicas;

/// Nodes of a partition in preference order.
pub type Nodes = SmallVec<NodeNumber, 8>;

impl Placement {
    /// Returns the merged list of a partition over all data centres. Empty if the partition does not exist.
    pub fn merged(&self, partition: PartitionId) -> impl Iterator<Item = NodeNumber> + '_ {
        let at = usize::from(partition.0);
        // One data centre has no `order`, and its list is the result. So only one of `plain` and `merged` has nodes.
        let plain = self.only_list(partition).iter().copied();
        let order = self.order.get(at).map_or(&[][..], Vec::as_slice);
        let merged = order
            .iter()
            .enumerate()
            .filter_map(move |(position, index)| {
                let taken = order
                    .iter()
                    .take(position)
                    .filter(|earlier| *earlier == index)
                    .count();
                self.lists
                    .values()
                    .nth(usize::from(*index))?
                    .get(at)?
                    .get(taken)
                    .copied()
            });
        plain.chain(merged)
    }

    /// The list of a partition if there is one data centre. Otherwise it is empty.
    fn only_list(&self, partition: PartitionId) -> &[NodeNumber] {
        match self.lists.first_key_value() {
            Some((_, lists)) if self.order.is_empty() => lists
                .get(usize::from(partition.0))
                .map_or(&[], Vec::as_slice),
            _ => &[],
        }
    }

    /// Returns the list of a partition in one data centre.
    #[must_use]
    pub fn list(&self, data_centre: &str, partition: PartitionId) -> &[NodeNumber] {
        self.lists
            .get(data_centre)
            .and_then(|lists| lists.get(usize::from(partition.0)))
            .map_or(&[], Vec::as_slice)
    }

    /// Returns the owners of a partition. There may be fewer than `replicas` if there are too few nodes.
    #[must_use]
    pub fn owners(&self, partition: PartitionId, replicas: &Replicas) -> Nodes {
        match replicas {
            Replicas::Count(count) if self.order.is_empty() => {
                let list = self.only_list(partition);
                Nodes::from(list.get(..usize::from(*count)).unwrap_or(list))
            }
            Replicas::Count(count) => self.merged(partition).take(usize::from(*count)).collect(),
            Replicas::PerDc(counts) => counts
                .iter()
                .flat_map(|(name, count)| {
                    self.list(name, partition)
                        .iter()
                        .take(usize::from(*count))
                        .copied()
                })
                .collect(),
        }
    }

    /// Returns the fallbacks of a partition: the next N nodes of the list, per data centre if `replicas` is.
    #[must_use]
    pub fn fallbacks(&self, partition: PartitionId, replicas: &Replicas) -> Nodes {
        match replicas {
            Replicas::Count(count) => {
                let count = usize::from(*count);
                self.merged(partition).skip(count).take(count).collect()
            }
            Replicas::PerDc(counts) => counts
                .iter()
                .flat_map(|(name, count)| {
                    let count = usize::from(*count);
                    self.list(name, partition)
                        .iter()
                        .skip(count)
                        .take(count)
                        .copied()
                })
                .collect(),
        }
    }

    /// Returns the number of owners per partition, which is limited by the number of nodes.
    #[must_use]
    pub fn replicas(&self, replicas: &Replicas) -> usize {
        self.owners(PartitionId(0), replicas).len()
    }

    /// Returns the name of the data centre for every position of the merged lists.
    pub(super) fn order_by_name(&self) -> Vec<Vec<&str>> {
        let names: Vec<&str> = self.lists.keys().map(String::as_str).collect();
        let name = |index: &u16| names.get(usize::from(*index)).copied().unwrap_or_default();
        self.order
            .iter()
            .map(|row| row.iter().map(name).collect())
            .collect()
    }
}
