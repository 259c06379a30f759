//! The released layouts of the types whose working form differs from their stored or transmitted form.
//!
//! Postcard is positional, so a released layout can never gain a field or reorder its variants. This
//! module has private copies of those layouts, and implements `Serialize`, `Deserialize` and
//! [`LeveledRecord`](crate::store::record::LeveledRecord) for the working types by converting to them.
//! No other code imports it, so the working types are free to change.
//!
//! Invariant: a layout only grows at its end, and only behind a feature level. `format_samples`
//! compares each one with the released bytes.

mod body;
pub(crate) mod catalog;
mod catalog_sections;
pub(crate) mod control_op;
pub(crate) mod keyspace_change;
mod layout;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod shard_meta;
