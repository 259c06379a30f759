//! Conversion between protobuf wire types and the internal types of `meridian_core`.
//!
//! The conversions are stateless, never wait, and do no routing. Input from the network produces a
//! typed value or a typed error, and never a panic.
//!
//! * `peer`: messages between nodes.
//! * `cluster_file`: the zones and nodes that a joining or rebuilt node starts from.
//! * `request_scope` and `operations`: client requests.
//! * `responses`: responses for clients.
//! * `transactions`: transaction requests and responses.
//! * `view_tokens`, `watch_revisions` and `sessions`: the tokens that identify a snapshot, a watch
//!   position, and the writes that a client has seen.
//! * `keyspace_policy`: the replication policies of keyspaces.

pub(crate) mod backups;
mod bounds;
pub(crate) mod clocks;
pub mod cluster_file;
mod derived_values;
pub(crate) mod feed_revisions;
pub(crate) mod indexes;
pub(crate) mod keyspace_policy;
pub(crate) mod keyspace_settings;
pub(crate) mod leader_layout;
pub(crate) mod leases;
pub(crate) mod maps;
pub mod members;
pub(crate) mod operations;
pub(crate) mod peer;
mod raft;
mod replication;
pub(crate) mod request_scope;
pub(crate) mod responses;
pub(crate) mod revision_parts;
pub(crate) mod sessions;
#[cfg(test)]
mod tests;
pub(crate) mod transactions;
#[cfg(test)]
mod unknown_enum_tests;
pub(crate) mod users;
pub(crate) mod view_tokens;
pub(crate) mod watch_revisions;
pub(crate) mod wire_helpers;
