//! Maps the numeric cursors of Redis to positions in key order. A cursor is valid on all connections of its client.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringkeep_base::capacity::ITEM_BYTES;
use ringkeep_base::sync::Mutex;

/// Beyond this size, the oldest cursors end. A running scan needs two.
const BYTES_MAX: usize = 4 << 20;

/// The cursors of all clients.
#[derive(Debug)]
pub(super) struct Cursors(Mutex<Table>);

#[derive(Debug)]
struct Table {
    next: u64,
    positions: BTreeMap<u64, CursorPosition>,
    bytes: usize,
}

#[derive(Debug)]
struct CursorPosition {
    principal: u64,
    /// The last key of the page.
    after: Bytes,
    /// The cursor that requested this page. It stays valid until the client uses the next one, so that a
    /// client can repeat a request whose reply was lost.
    before: u64,
}

impl Table {
    fn remove(&mut self, cursor: u64) {
        if let Some(position) = self.positions.remove(&cursor) {
            self.bytes -= ITEM_BYTES + position.after.len();
        }
    }
}

impl Cursors {
    /// Creates cursors whose numbers start at `first`.
    pub(super) fn new(first: u64) -> Self {
        Self(Mutex::new(Table {
            next: first.max(1),
            positions: BTreeMap::new(),
            bytes: 0,
        }))
    }

    /// Returns the last key before a cursor; `None` if this client has no such cursor.
    pub(super) fn position(&self, principal: u64, cursor: u64) -> Option<Bytes> {
        let table = self.0.lock();
        let position = table.positions.get(&cursor)?;
        (position.principal == principal).then(|| position.after.clone())
    }

    /// Creates a cursor for the position after a key. `before` is the cursor of the request, 0 at the beginning.
    pub(super) fn note(&self, principal: u64, after: Bytes, before: u64) -> u64 {
        let mut table = self.0.lock();
        let cursor = table.next;
        table.next += 1;
        if let Some(used) = table.positions.get(&before).map(|position| position.before) {
            table.remove(used);
        }
        while table.bytes > BYTES_MAX
            && let Some(&oldest) = table.positions.keys().next()
        {
            table.remove(oldest);
        }
        table.bytes += ITEM_BYTES + after.len();
        table.positions.insert(
            cursor,
            CursorPosition {
                principal,
                after,
                before,
            },
        );
        cursor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_can_ask_again_for_its_last_page_and_no_other_can() {
        let cursors = Cursors::new(7);
        let first = cursors.note(1, "a".into(), 0);
        let second = cursors.note(1, "b".into(), first);
        let third = cursors.note(1, "c".into(), second);
        assert_eq!(cursors.position(1, first), None);
        assert_eq!(cursors.position(1, second).unwrap(), "b");
        assert_eq!(cursors.position(1, third).unwrap(), "c");
        assert_eq!(cursors.position(2, third), None);
    }

    #[test]
    fn the_oldest_cursors_give_way() {
        let cursors = Cursors::new(7);
        let key = Bytes::from(vec![0; 4_096]);
        let all: Vec<_> = (0..2_000)
            .map(|_| cursors.note(1, key.clone(), 0))
            .collect();
        assert!(cursors.position(1, all[0]).is_none() && cursors.position(1, all[1_500]).is_some());
    }
}
