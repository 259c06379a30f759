//! Interactive transactions, one-shot transactions and read-only snapshots (views).
//!
//! A [`Txn`] records its reads and buffers its writes. Each read also validates the earlier reads,
//! so the transaction always sees a consistent state. The commit sends the reads as comparisons and
//! the writes as actions in one request. [`Client::txn`](crate::Client::txn) restarts the
//! transaction after a conflict.
//!
//! Nothing is locked before the commit. The nodes, not the client, coordinate a commit across
//! shards.
//!
//! Invariants:
//! * A transaction is restarted only after a `CONFLICT` error that had no effect, never after an
//!   unknown outcome.
//! * The number of comparisons and writes, their size, the number of attempts and the duration are
//!   all limited.
//! * All operations of a transaction stay in the client's zone, because the version stamps that
//!   detect changes to the data it has read are not valid in other zones.
//!
//! `interactive` implements reads and the commit, `conflict_retry` the retry loop, `read_set` and
//! `write_set` the read and write sets, `one_shot` one-shot transactions, and `snapshot_view`
//! read-only snapshots.

mod buffered_write;
mod conflict_retry;
mod contention;
mod field_changes;
mod interactive;
mod key_range;
mod one_shot;
mod op_id_lookup;
mod options;
mod outcome;
mod read_interval;
mod read_set;
mod shortcuts;
mod snapshot_view;
mod ttl_change;
mod write_set;

pub use interactive::Txn;
pub use key_range::KeyRange;
pub use one_shot::{Action, Compare, Transaction};
pub use options::TxnOptions;
pub use outcome::{ActionOutcome, Committed, TransactionOutcome};
pub use snapshot_view::View;
pub(crate) use snapshot_view::close as close_view;
