//! Placements with old and new rows. While partitions move one by one, the new rows may have other data
//! centres and longer lists.

use std::collections::BTreeSet;

use super::Placement;
use ringkeep_base::{CollectMap, NodeNumber, PartitionId};

impl Placement {
    /// Returns the names of the data centres.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.lists.keys().cloned().collect()
    }

    /// Returns a copy with the data centres `names`, so that rows of another placement with these fit.
    #[must_use]
    pub(crate) fn widened(&self, names: &BTreeSet<String>) -> Self {
        if names.len() == 1 {
            return self.clone();
        }
        let partitions = self.lists.values().map(Vec::len).max().unwrap_or(0);
        let place = |name: &str| {
            names
                .iter()
                .position(|other| other == name)
                .and_then(narrow)
        };
        let own: Vec<u16> = self.lists.keys().filter_map(|name| place(name)).collect();
        let order = if self.order.is_empty() {
            let lists = self.lists.values().next().into_iter().flatten();
            lists
                .map(|list| vec![own.first().copied().unwrap_or(0); list.len()])
                .collect()
        } else {
            let row = |row: &Vec<u16>| {
                row.iter()
                    .filter_map(|index| own.get(usize::from(*index)).copied())
                    .collect()
            };
            self.order.iter().map(row).collect()
        };
        let none = vec![Vec::new(); partitions];
        let lists = names
            .iter()
            .map(|name| (name.clone(), self.lists.get(name).unwrap_or(&none).clone()))
            .collect_map();
        Self { lists, order }
    }

    /// Returns a copy without empty data centres.
    #[must_use]
    pub(crate) fn narrowed(&self) -> Self {
        let names: BTreeSet<String> = self
            .lists
            .iter()
            .filter(|(_, lists)| lists.iter().any(|list| !list.is_empty()))
            .map(|(name, _)| name.clone())
            .collect();
        let place = |index: &u16| {
            let name = self.lists.keys().nth(usize::from(*index))?;
            names
                .iter()
                .position(|other| other == name)
                .and_then(narrow)
        };
        let order = if names.len() <= 1 {
            Vec::new()
        } else {
            self.order
                .iter()
                .map(|row| row.iter().filter_map(place).collect())
                .collect()
        };
        let lists = self.lists.iter().filter(|(name, _)| names.contains(*name));
        Self {
            lists: lists
                .map(|(name, lists)| (name.clone(), lists.clone()))
                .collect_map(),
            order,
        }
    }

    /// Replaces the row of a partition by that of another placement with the same data centres.
    pub(crate) fn adopt(&mut self, other: &Self, partition: PartitionId) {
        let at = usize::from(partition.0);
        for (name, lists) in &mut self.lists {
            let theirs = other.lists.get(name).and_then(|lists| lists.get(at));
            if let (Some(list), Some(theirs)) = (lists.get_mut(at), theirs) {
                list.clone_from(theirs);
            }
        }
        if let (Some(row), Some(theirs)) = (self.order.get_mut(at), other.order.get(at)) {
            row.clone_from(theirs);
        }
    }

    /// Whether any list contains a node.
    pub(crate) fn lists_node(&self, node: NodeNumber) -> bool {
        self.lists
            .values()
            .flatten()
            .any(|list| list.contains(&node))
    }

    /// Returns a copy in which `new` replaces `old`. Both must be in the same data centre.
    #[must_use]
    pub(crate) fn with_replaced(&self, old: NodeNumber, new: NodeNumber) -> Self {
        let mut replaced = self.clone();
        for node in replaced.lists.values_mut().flatten().flatten() {
            if *node == old {
                *node = new;
            }
        }
        replaced
    }
}

fn narrow(index: usize) -> Option<u16> {
    u16::try_from(index).ok()
}
