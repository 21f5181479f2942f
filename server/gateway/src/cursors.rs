//! Maps the numeric cursors of Redis to positions in key order. Each client has its own cursors, so that its
//! scans can only displace its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ringkeep::Result;
use ringkeep_base::account::{Account, Charge};
use ringkeep_base::budget::ITEM_BYTES;
use ringkeep_base::sync::Mutex;

/// Cursors use at most this part of an account. A running scan needs two.
const ACCOUNT_SHARE: usize = 16;
/// The cursors of a client that has not scanned for this long are removed.
const IDLE_MS_MAX: u64 = 3_600_000;

/// The cursors of all clients.
#[derive(Debug)]
pub(super) struct Cursors(Mutex<Tables>);

#[derive(Debug)]
struct Tables {
    next: u64,
    by_client: BTreeMap<u64, Table>,
    /// When idle clients were last removed, in Unix milliseconds.
    swept_ms: u64,
}

#[derive(Debug)]
struct Table {
    positions: BTreeMap<u64, CursorPosition>,
    charge: Charge,
    used_ms: u64,
}

#[derive(Debug)]
struct CursorPosition {
    /// The last key of the page.
    after: Bytes,
    /// The cursor that requested this page. It stays valid until the client uses the next one, so that a
    /// client can repeat a request whose reply was lost.
    before: u64,
}

impl Table {
    fn remove(&mut self, cursor: u64) {
        if let Some(position) = self.positions.remove(&cursor) {
            self.charge
                .force(self.charge.bytes() - ITEM_BYTES - position.after.len());
        }
    }
}

impl Cursors {
    /// Creates cursors whose numbers start at `first`.
    pub(super) fn new(first: u64) -> Self {
        Self(Mutex::new(Tables {
            next: first.max(1),
            by_client: BTreeMap::new(),
            swept_ms: 0,
        }))
    }

    /// Returns the last key before a cursor; `None` if this client has no such cursor.
    pub(super) fn position(&self, account: &Account, cursor: u64) -> Option<Bytes> {
        Some(
            self.0
                .lock()
                .by_client
                .get(&account.principal().id)?
                .positions
                .get(&cursor)?
                .after
                .clone(),
        )
    }

    /// Creates a cursor for the position after a key. `before` is the cursor of the request, 0 at the
    /// beginning.
    ///
    /// # Errors
    /// `Overloaded` if the account has no room.
    pub(super) fn note(
        &self,
        account: &Arc<Account>,
        after: Bytes,
        before: u64,
        now_ms: u64,
    ) -> Result<u64> {
        let mut tables = self.0.lock();
        if now_ms.abs_diff(tables.swept_ms) > IDLE_MS_MAX {
            tables
                .by_client
                .retain(|_, table| now_ms.saturating_sub(table.used_ms) < IDLE_MS_MAX);
            tables.swept_ms = now_ms;
        }
        let cursor = tables.next;
        tables.next += 1;
        let new = || Table {
            positions: BTreeMap::new(),
            charge: account.input(),
            used_ms: 0,
        };
        let table = tables
            .by_client
            .entry(account.principal().id)
            .or_insert_with(new);
        table.used_ms = now_ms;
        if let Some(used) = table.positions.get(&before).map(|position| position.before) {
            table.remove(used);
        }
        while table.charge.bytes() > account.bytes_max() / ACCOUNT_SHARE
            && let Some(&oldest) = table.positions.keys().next()
        {
            table.remove(oldest);
        }
        table
            .charge
            .set(table.charge.bytes() + ITEM_BYTES + after.len())?;
        table
            .positions
            .insert(cursor, CursorPosition { after, before });
        Ok(cursor)
    }
}

#[cfg(test)]
mod tests {
    use ringkeep::{Env, Settings};
    use ringkeep_base::account::{Accounts, Principal};

    use super::*;

    fn accounts() -> [Arc<Account>; 2] {
        let env = Env::system(tokio::runtime::Handle::current()).unwrap();
        let accounts = Accounts::new(&env, &Settings::default());
        [1, 2].map(|id| accounts.of(Principal { id, writes: false }))
    }

    #[tokio::test]
    async fn a_scan_can_ask_again_for_its_last_page_and_holds_two_places() {
        let cursors = Cursors::new(7);
        let [account, _] = accounts();
        let note =
            |key: &'static str, before| cursors.note(&account, key.into(), before, 0).unwrap();
        let first = note("a", 0);
        let second = note("b", first);
        let third = note("c", second);
        assert_eq!(cursors.position(&account, first), None);
        assert_eq!(cursors.position(&account, second).unwrap(), "b");
        assert_eq!(cursors.position(&account, third).unwrap(), "c");
    }

    #[tokio::test]
    async fn the_scans_of_a_client_displace_only_its_own_cursors() {
        let cursors = Cursors::new(7);
        let [busy, other] = accounts();
        let kept = cursors.note(&other, "a".into(), 0, 0).unwrap();
        let key = Bytes::from(vec![0; 4_096]);
        let all: Vec<_> = (0..10_000)
            .map(|_| cursors.note(&busy, key.clone(), 0, 0).unwrap())
            .collect();
        assert!(cursors.position(&busy, all[0]).is_none() && busy.held() < 3 << 20);
        assert!(
            cursors.position(&other, kept).is_some() && cursors.position(&busy, kept).is_none()
        );
        cursors
            .note(&other, "a".into(), 0, 2 * IDLE_MS_MAX)
            .unwrap();
        assert_eq!(busy.held(), 0, "the cursors of an idle client end");
    }
}
