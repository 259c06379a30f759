//! The Rust client of Meridian, a key-value store that spans availability zones.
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
//! | to | there is |
//! |---|---|
//! | connect | [`Client::builder`] |
//! | read, write, scan, expire, merge, count | [`Keyspace`] |
//! | change several keys as one | [`Keyspace::txn`], [`Transaction`] |
//! | read many keys as of one moment | [`View`] |
//! | read the same keys often | [`Keyspace::cached`] |
//! | read very many, side by side | [`Keyspace::parts`] |
//! | be told of changes | [`Keyspace::follow`], [`Keyspace::watch`] |
//! | have one process at a time do something | [`Lease`] |
//! | choose how fresh reads and how safe writes are | [`ReadOptions`], [`WriteOptions`] |
//! | see one's own writes from another zone | [`Session`] |
//! | decide what to do after an error | [`Error`], [`reason`] |
//!
//! `docs/guides/rust.md` in the repository has longer examples, which its tests run.
//!
//! # What it does
//!
//! A [`Client`] learns the cluster from any endpoint, keeps one multiplexed stream per node, sends each operation to the node that leads its
//! shard in the wanted zone, and retries within the deadline: at other nodes of the zone, then in other zones. It is cheap to clone; hundreds
//! of operations may be in flight at once. It caches no values unless asked to, resolves no conflicts, and reads no environment.
//!
//! * Every call has a deadline; every queue and every number of retries is bounded.
//! * One operation keeps one op id through all of its attempts, so it takes effect at most once inside a zone.
//! * Only reads, writes without a condition and [updates](Keyspace::update) are tried in another zone, and only when the own one does not help.
//! * An error says `effect none` only if *no* attempt of the operation can have had an effect.
//!
//! Its own code is best read from `execute` (the loop of attempts) on: `routes` (who is asked), `link` (the stream), `place` (the connection),
//! `transaction` and `watch`.

mod admin;
mod builder;
mod cache;
mod change;
mod channel;
mod client;
mod count;
mod discover;
mod endpoints;
mod entry;
mod error;
mod execute;
mod failures;
mod identity;
mod ids;
mod keys;
mod keyspace;
mod lease;
mod link;
mod login;
mod map;
mod options;
mod parts;
mod place;
pub mod reason;
mod results;
mod retry;
mod routes;
mod scan;
mod session;
mod streams;
mod task;
mod transaction;
mod unary;
mod update;
mod watch;

pub use admin::{Admin, Failed, Health, NodeAdmin};
pub use builder::ClientBuilder;
pub use cache::{Cache, CacheOptions, CacheStats};
pub use change::Change;
pub use client::Client;
pub use count::Added;
pub use entry::{Entry, Expiry, LostField, Map};
pub use error::{Effect, Error, ErrorKind};
pub use ids::{Context, OpId, Revision, SessionToken, TokenError};
pub use keys::Write;
pub use keyspace::Keyspace;
pub use lease::{Lease, LeaseHeld, LeaseOptions, LeaseRef, LeaseShown};
pub use map::{Fields, FieldsChanged};
pub use options::{Intent, OnBehind, ReadLevel, ReadOptions, ScanQuery, WriteLevel, WriteOptions};
pub use parts::{Moment, Part, PartRows, Parts, PartsQuery, RowPage};
pub use results::{MirrorStamp, Page, Receipt, ServedBy, Sibling, Versions, Written, ZoneMirrored};
pub use scan::Scan;
pub use session::Session;
pub use streams::{Changes, Entries, Follow};
pub use transaction::{
    Action, ActionOutcome, Committed, Compare, KeyRange, Transaction, TransactionOutcome, Txn,
    TxnOptions, View,
};
pub use watch::{Followed, Watch, WatchBatch, WatchEvent, WatchKeys, WatchQuery};

/// The wire contract, for callers that work on it directly.
pub use meridian_proto as proto;

/// The keyspace that exists from the start.
pub const DEFAULT_KEYSPACE: &str = "default";

/// Largest message a client accepts. Pages are far smaller; all that is stored of one key may be as large.
pub const MESSAGE_SIZE_BYTES_MAX: usize = 256 << 20;
