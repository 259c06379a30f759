//! The record of one client operation in an experiment: its result, and its kind (such as a write
//! or a linearizable read), because outages are measured per kind.

use super::outcome::OpKind;
use crate::histories::operation_sample::OperationSample;

/// One operation or transaction, as its client observed it.
#[derive(Clone, Debug)]
pub(super) struct RecordedOp {
    /// The kind of the operation, for measuring outages per kind. `None` if the operation does not
    /// indicate a zone's availability, for example because its consistency level is rarely used.
    pub(super) kind: Option<OpKind>,
    pub(super) sample: OperationSample,
}
