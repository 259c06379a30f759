//! Transfers a group's complete state to a follower that cannot catch up from the log.
//!
//! * `send`: the leader opens a point-in-time view of its storage and serves it page by page.
//! * `page_reads`: the leader reads the pages in the background.
//! * `page_window`: the leader keeps several pages in flight.
//! * `download`: the follower fetches the pages.
//! * `staged_pages`: the follower stores them beside its old state.
//! * `snapshot_load`: a follower without a state stores them as tables.
//! * `receive`: the follower replaces its state with them.
//!
//! Raft snapshots are unrelated to the `snapshot` replication mode, which is implemented in
//! `mirror`.

pub(crate) mod download;
mod page_reads;
mod page_window;
mod receive;
pub(crate) mod send;
mod snapshot_load;
pub(crate) mod staged_pages;
