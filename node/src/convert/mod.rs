//! Conversion between protobuf wire types and the core's types.
//!
//! The conversions are stateless, never wait, and do no routing. Input from the network produces a
//! typed value or a typed error, and never a panic.
//!
//! * `peer`: messages between nodes.
//! * `scope` and `operations`: client requests.
//! * `responses` and `failure`: responses and errors for clients.
//! * `transactions`: transaction requests and responses.
//! * `views`, `revisions` and `sessions`: the tokens of views, watches and sessions.
//! * `policy`: the replication policies of keyspaces.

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
