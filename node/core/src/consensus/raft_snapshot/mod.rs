//! Transfers a group's complete state to a follower that cannot catch up from the log.
//!
//! * `send`: the leader opens a point-in-time view of its storage and serves it page by page.
//! * `receive`: the follower fetches the pages and installs them.
//!
//! Raft snapshots are unrelated to the `snapshot` replication mode, which is implemented in
//! `mirror`.

pub(super) mod receive;
pub(crate) mod send;
