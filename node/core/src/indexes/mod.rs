//! The terms of secondary indexes, and their order. See `docs/internals/indexes.md`.
//!
//! A *term* encodes the indexed fields of one version. A *position* is a term with the key that has it. `json` finds
//! the fields of a value, and `decimal` encodes numbers. `shard::indexes` stores the entries, and `reads::index_query`
//! reads them.
//!
//! Invariant: the terms of a version are stored state. Changing them needs a feature level and a new build.

mod decimal;
mod json;
pub mod position;
pub mod terms;

#[cfg(test)]
mod tests;
