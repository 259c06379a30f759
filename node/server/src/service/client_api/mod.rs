//! The client API: the `Kv` service of `kv.v1`.
//!
//! * `grpc_handlers` implements the service's trait and its unary RPCs, and `operate_stream`
//!   implements the `Operate` stream. Both use `dispatch` to pass operations to the cores and to
//!   encode the results. `round_gets` is their shortcut for batches of gets.
//! * `scan` and `page_token` implement range scans, `transact` implements transactions and views,
//!   and `lease` and `lease_acquire` implement leases.
//! * `redis_support` and `key_count` have additional calls for the Redis front end, which uses the
//!   same code paths as gRPC clients.

pub(super) mod dispatch;
mod grpc_handlers;
mod key_count;
mod lease;
mod lease_acquire;
mod operate_stream;
mod page_token;
mod redis_support;
pub(super) mod round_gets;
pub(super) mod scan;
mod transact;
mod write_order;
