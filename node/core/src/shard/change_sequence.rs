//! Assigns consecutive numbers to a shard's changes. A watcher's position in the shard is such a
//! number.
//!
//! Every write that is added to the outbox, whether made locally or received from another zone,
//! gets the next number. So does every version that expires. Apply is a function of (state, entry),
//! so a change has the same number on every replica.
//!
//! Invariant: each number in `(changes_floor, changes]` appears in exactly one record, either in
//! the outbox or under a [`LocalChangeKey`](crate::store::keys::ChangeKey).
//!
//! `reads::watch` serves the changes to watchers. The design is in `docs/internals/watch.md`.

use std::ops::ControlFlow;

use meridian_storage::Read;

use super::applier::Applier;
use crate::error::Error;
use crate::store::keys::{LocalChange, LocalChangeKey};

impl Applier<'_, '_, '_> {
    /// Allocates the next number in the sequence of changes that watchers receive, for the change
    /// that is being applied.
    pub(super) fn next_change_number(&mut self) -> u64 {
        let next = self.meta.changes.checked_add(1);
        #[expect(
            clippy::expect_used,
            reason = "2^64 changes of one shard do not happen; going on would repeat a number"
        )]
        let next = next.expect("the shard's change counter overflowed");
        self.meta.changes = next;
        next
    }

    /// Numbers and stores, for watchers, a change that is not replicated to other zones, such as an
    /// expiry.
    pub(super) fn record_local_change(&mut self, change: &LocalChange) {
        let number = self.next_change_number();
        self.work.put(
            LocalChangeKey::encode(self.prefix, number),
            LocalChangeKey::encode_record(self.header, change),
        );
    }

    /// Invalidates all watch positions, after keys have changed in a way that cannot be reported as
    /// individual changes. Watchers must read the keys again.
    pub(super) fn invalidate_watches(&mut self) -> Result<(), Error> {
        if self.injected_bugs.anti_entropy_skips_invalidation.is_on() {
            return Ok(());
        }
        let floor = self.next_change_number();
        self.compact_changes(floor, self.header.hlc.wall_ms())
    }

    /// Discards the history that watchers can read up to and including change number `through`,
    /// because that change is no longer stored. Raises `changes_floor` and deletes the records of
    /// local changes (expiries) up to it. `logged_ms` is the time at which that change was logged.
    pub(super) fn compact_changes(&mut self, through: u64, logged_ms: u64) -> Result<(), Error> {
        if through <= self.meta.changes_floor {
            return Ok(());
        }
        self.meta.changes_floor = through;
        self.restart_history(Some(logged_ms))?;
        let (from, to) = LocalChangeKey::range(self.prefix, 0, through);
        let mut has_records = false;
        self.work.scan(&from, &to, &mut |_, _| {
            has_records = true;
            ControlFlow::Break(())
        })?;
        if has_records {
            self.work.delete_range(from, to);
        }
        Ok(())
    }
}
