//! The types that operations take and return.

pub(crate) mod constants;
pub(crate) mod entry;
pub(crate) mod error;
pub(crate) mod index_query;
pub(crate) mod lease_ref;
pub(crate) mod options;
pub(crate) mod results;
pub(crate) mod revision;
pub(crate) mod session;
pub(crate) mod sum_bounds;
pub(crate) mod tokens_and_op_ids;
pub(crate) mod trace;
