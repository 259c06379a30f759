//! The record of one client operation in an experiment: its result, and the kind under which
//! outages count it.

use super::outcome::Kind;
use crate::histories::samples::Sample;

/// One operation or transaction, as its client observed it.
#[derive(Clone, Debug)]
pub(super) struct Tried {
    /// The kind under which outages count the operation. `None` for levels that are used too rarely
    /// to measure a zone's availability.
    pub(super) kind: Option<Kind>,
    pub(super) sample: Sample,
}
