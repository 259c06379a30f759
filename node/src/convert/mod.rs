//! Conversion between protobuf wire types and the internal types of `meridian_core`.
//!
//! The conversions are stateless, never wait, and do no routing. Input from the network produces a
//! typed value or a typed error, and never a panic.
//!
//! * `peer`: messages between nodes.
//! * `request_scope` and `operations`: client requests.
//! * `responses` and `api_error`: responses and errors for clients.
//! * `transactions`: transaction requests and responses.
//! * `view_tokens`, `watch_revisions` and `sessions`: the tokens that identify a snapshot, a watch
//!   position, and the writes that a client has seen.
//! * `keyspace_policy`: the replication policies of keyspaces.

pub(crate) mod backups;
pub(crate) mod clocks;
pub(crate) mod failure;
pub(crate) mod leases;
mod maps;
pub(crate) mod operations;
pub(crate) mod peer;
pub(crate) mod policy;
mod raft;
mod replication;
pub(crate) mod responses;
pub(crate) mod revisions;
pub(crate) mod scope;
pub(crate) mod sessions;
#[cfg(test)]
mod tests;
pub(crate) mod transactions;
#[cfg(test)]
mod unknown_enums;
pub(crate) mod users;
pub(crate) mod views;
pub(crate) mod wire;

pub(crate) use failure::ApiError;
