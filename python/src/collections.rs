//! Converts the operations of `meridian/collections`, and their results.

use std::time::Duration;

use bytes::Bytes;
use meridian_client::collections::{
    CollectionType, Member, MemberOp, MemberRange, MemberResult, Operation,
};
use meridian_client::proto::kv::v1::member_op::Action;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// The attributes of `Request` in `meridian/collections/operation.py`.
#[derive(FromPyObject)]
pub(crate) struct MemberRequest {
    collection: String,
    action: String,
    members: Vec<(Vec<u8>, f64)>,
    ranks: Option<(i64, i64)>,
    scores: (Option<f64>, Option<f64>),
    limit: Option<u64>,
    from_back: bool,
    count: u64,
    index: i64,
    seed: u64,
    wait_ms: u64,
}

impl MemberRequest {
    pub(crate) fn into_operation(self) -> PyResult<Operation<MemberResult>> {
        let known = CollectionType::from_str_name(&format!("COLLECTION_TYPE_{}", self.collection))
            .zip(Action::from_str_name(&self.action));
        let (collection, action) = known
            .ok_or_else(|| PyValueError::new_err("the operation has an unknown type or action"))?;
        let ((start, stop), (min_score, max_score)) = (self.ranks.unzip(), self.scores);
        let range = MemberRange {
            start,
            stop,
            min_score,
            max_score,
            limit: self.limit,
            ..MemberRange::default()
        };
        let members = self.members.into_iter().map(|(value, score)| Member {
            value: value.into(),
            score,
        });
        let op = MemberOp {
            members: members.collect(),
            range: Some(range).filter(|range| *range != MemberRange::default()),
            from_back: self.from_back,
            count: self.count,
            index: self.index,
            seed: self.seed,
            ..MemberOp::new(collection, action)
        };
        Ok(Operation::from(op).waiting(Duration::from_millis(self.wait_ms)))
    }
}

pub(crate) fn to_pairs(members: Vec<Member>) -> Vec<(Bytes, f64)> {
    members
        .into_iter()
        .map(|member| (member.value, member.score))
        .collect()
}
