//! The record of one client operation in an experiment: its result, and the kind under which
//! outages count it.

use super::outcome::OpKind;
use crate::histories::samples::Sample;

/// One operation or transaction, as its client observed it.
#[derive(Clone, Debug)]
pub(super) struct RecordedOp {
    /// The kind under which outages count the operation. `None` for levels that are used too rarely
    /// to measure a zone's availability.
    pub(super) kind: Option<OpKind>,
    pub(super) sample: Sample,
}
