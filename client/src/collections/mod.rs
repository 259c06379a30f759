//! Sets, sorted sets and lists.
//!
//! The functions in [`sets`], [`sorted_sets`] and [`lists`] create operations, and [`Keyspace::run`](crate::Keyspace::run)
//! runs one on a key. An absent key is an empty collection, and a key of another type fails with `WRONG_TYPE`.
//!
//! ```no_run
//! # use std::time::Duration;
//! use meridian_client::collections::{lists, sorted_sets};
//! # async fn example(orders: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
//! orders.run("jobs", lists::push_back(["resize 7"])).await?;
//! let job = orders.run("jobs", lists::pop_front(1).waiting(Duration::from_secs(5))).await?;
//! let score = orders.run("sales", sorted_sets::increment("ada", 2.5)).await?;
//! # Ok(())
//! # }
//! ```

pub mod lists;
mod requests;
pub mod sets;
pub mod sorted_sets;

use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1::member_op::Action;
pub use meridian_proto::kv::v1::{
    Collection, CollectionType, Member, MemberOp, MemberRange, MemberResult,
};

pub use requests::MemberOutcome;

use crate::keys::key_operations::copy_bytes;

/// An operation on a collection, whose result has the type `T`.
#[derive(Clone, Debug)]
#[must_use = "an operation does nothing until it is run"]
pub struct Operation<T> {
    op: MemberOp,
    decode: fn(MemberResult) -> T,
    wait: Duration,
}

impl<T> Operation<T> {
    const fn new(op: MemberOp, decode: fn(MemberResult) -> T) -> Self {
        Self {
            op,
            decode,
            wait: Duration::ZERO,
        }
    }

    pub(crate) fn into_parts(self) -> (MemberOp, fn(MemberResult) -> T) {
        (self.op, self.decode)
    }

    /// Makes a pop wait up to `wait` for a member, by polling. Other operations ignore it.
    pub const fn waiting(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Makes a range, a rank or a removal of equal elements count from the back: the last element, or the
    /// highest score.
    pub const fn from_back(mut self) -> Self {
        self.op.from_back = true;
        self
    }
}

/// Creates an operation from its wire form, which has options that the other constructors lack.
impl From<MemberOp> for Operation<MemberResult> {
    fn from(op: MemberOp) -> Self {
        Self::new(op, |result| result)
    }
}

fn with_values<V: AsRef<[u8]>>(
    collection: CollectionType,
    action: Action,
    values: impl IntoIterator<Item = V>,
) -> MemberOp {
    MemberOp::new(collection, action).with_values(values.into_iter().map(copy_bytes))
}

fn to_count(result: MemberResult) -> u64 {
    result.count
}

fn to_values(result: MemberResult) -> Vec<Bytes> {
    result
        .members
        .into_iter()
        .map(|member| member.value)
        .collect()
}
