//! The client, and how it carries out one operation.

pub(crate) mod builder;
pub(crate) mod client;
pub(crate) mod retry_loop;
pub(crate) mod topology_discovery;
pub(crate) mod unary_calls;
