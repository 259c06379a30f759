//! The async Rust client for Meridian, a geo-replicated key-value store. It requires a Tokio
//! runtime.
//!
//! ```no_run
//! use meridian_client::{Client, Error};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let client = Client::builder().endpoints(["127.0.0.1:7400"]).connect().await?;
//!     let users = client.open("default");
//!     users.put("user/7", "Ada").await?;
//!     for sibling in users.get("user/7").await?.values() {
//!         println!("{}", String::from_utf8_lossy(sibling));
//!     }
//!     Ok(())
//! }
//! ```
//!
//! | Task | API |
//! |---|---|
//! | Connect to a cluster | [`Client::builder`] |
//! | Read, write and scan keys; use TTLs, counters and maps | [`Keyspace`] |
//! | Resolve conflicts with read-modify-write | [`Keyspace::update`] |
//! | Change several keys atomically | [`Keyspace::txn`], [`Transaction`] |
//! | Read from a consistent snapshot | [`View`] |
//! | Cache frequently read keys | [`Keyspace::cached`] |
//! | Read a large keyspace in parallel | [`Keyspace::parts`] |
//! | Receive changes | [`Keyspace::follow`], [`Keyspace::watch`] |
//! | Take a distributed lock | [`Lease`] |
//! | Choose consistency and durability levels | [`ReadOptions`], [`WriteOptions`] |
//! | Read your own writes in another zone | [`Session`] |
//! | Handle errors | [`Error`], [`reason`] |
//! | Administer the cluster | [`Client::admin`] |
//!
//! `docs/guides/rust.md` in the repository has longer examples, which are run as tests.
//!
//! # Terms
//!
//! * A *zone* is a failure domain, such as a data center or region. Each client prefers the nodes
//!   of one zone.
//! * A *keyspace* is a named set of keys with one replication mode: `async`, `sync` or `snapshot`.
//! * *Siblings* are concurrent versions of a key. A read returns all of them, and the key is *in
//!   conflict* until a write replaces them.
//! * A causal [`Context`] identifies the versions that a read returned, so that a write can replace
//!   exactly those.
//! * An *op id* ([`OpId`]) is the idempotency key of a write.
//!
//! # Routing and retries
//!
//! A [`Client`] discovers the cluster from any endpoint and keeps one multiplexed gRPC stream per
//! node. It sends each operation to the leader of the key's shard in the client's zone. After a
//! failure it retries until the deadline, first at other nodes of that zone and then in other
//! zones.
//!
//! A client is cheap to clone, and hundreds of operations can be in flight concurrently. It does
//! not cache values unless you create a [`Cache`], does not resolve conflicts, and does not read
//! environment variables.
//!
//! * Every call has a deadline, and all queues and retries are bounded.
//! * All attempts of a write use the same op id, so the write takes effect at most once within a
//!   zone.
//! * An operation fails over to another zone only if the client's zone cannot serve it. Unless the
//!   keyspace is `sync`, only reads, unconditional writes and [updates](Keyspace::update) do.
//! * An error reports [`Effect::None`] only if *no* attempt of the operation can have taken effect.
//!
//! To read the source, start with `calls::retry_loop`, then `routing`, `connection`, `transaction` and `watch`.

mod abort_on_drop;
mod admin;
mod cache;
mod cache_state;
mod calls;
pub mod collections;
mod connection;
mod keys;
mod lease;
mod node_admin;
mod parts;
pub mod reason;
mod retries;
mod routing;
mod transaction;
mod values;
mod watch;

pub use admin::keyspaces::KeyspaceOptions;
pub use admin::{Admin, Failed};
pub use cache::{Cache, CacheOptions, CacheStats};
pub use calls::builder::ClientBuilder;
pub use calls::client::Client;
pub use keys::counter::Added;
pub use keys::field_conflicts::{FieldConflict, FieldConflicts};
pub use keys::field_selection::{FieldPage, FieldSelection};
pub use keys::key_operations::Write;
pub use keys::keyspace::Keyspace;
pub use keys::map::{Fields, FieldsChanged};
pub use keys::result_streams::Entries;
pub use keys::scan::Scan;
pub use keys::update_change::Change;
pub use lease::{Lease, LeaseHeld, LeaseOptions, LeaseRef, LeaseShown};
pub use node_admin::encoded_restore::{EncodedVersion, VersionEncoder};
pub use node_admin::{Health, NodeAdmin, RunningErasure};
pub use parts::{Moment, Part, PartRows, Parts, PartsQuery, RowPage};
pub use transaction::{
    Action, ActionOutcome, Committed, Compare, KeyRange, Transaction, TransactionOutcome, Txn,
    TxnOptions, View,
};
pub use values::constants::{DEFAULT_KEYSPACE, MESSAGE_SIZE_BYTES_MAX};
pub use values::entry::{Entry, Expiry, LostField, Map};
pub use values::error::{Effect, Error, ErrorKind};
pub use values::index_query::IndexQuery;
pub use values::options::{
    Intent, OnBehind, ReadLevel, ReadOptions, ScanQuery, WriteLevel, WriteOptions,
};
pub use values::results::{
    MirrorStamp, Page, Receipt, ServedBy, Sibling, Versions, Written, ZoneMirrored,
};
pub use values::revision::Revision;
pub use values::session::Session;
pub use values::tokens_and_op_ids::{Context, OpId, SessionToken, TokenError};
pub use values::trace::Traceparent;
pub use watch::streams::{Changes, Follow};
pub use watch::{
    ChangeBatch, Followed, KeyChange, Watch, WatchBatch, WatchEvent, WatchKeys, WatchQuery,
};

/// The protobuf messages and gRPC stubs, for callers that use the wire protocol directly.
pub use meridian_proto as proto;
