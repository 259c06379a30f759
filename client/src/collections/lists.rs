//! Operations on lists. A negative index counts from the end, where -1 is the last element.
//!
//! A retried pop returns the same elements. In an `async` keyspace, a pop fails with `POP_NOT_ALLOWED` unless
//! the keyspace allows pops in the client's zone.

use bytes::Bytes;

use super::CollectionType::List;
use super::{Action, MemberOp, MemberRange, Operation, to_count, to_values, with_values};

/// Inserts elements at the front, one after the other, and returns the length of the list.
pub fn push_front<V: AsRef<[u8]>>(elements: impl IntoIterator<Item = V>) -> Operation<u64> {
    Operation::new(with_values(List, Action::Push, elements), to_count)
}

/// Appends elements, and returns the length of the list.
pub fn push_back<V: AsRef<[u8]>>(elements: impl IntoIterator<Item = V>) -> Operation<u64> {
    push_front(elements).from_back()
}

/// Removes and returns up to `count` elements from the front.
pub fn pop_front(count: u64) -> Operation<Vec<Bytes>> {
    Operation::new(
        MemberOp {
            count,
            ..MemberOp::new(List, Action::Pop)
        },
        to_values,
    )
}

/// Removes and returns up to `count` elements from the back, the last one first.
pub fn pop_back(count: u64) -> Operation<Vec<Bytes>> {
    pop_front(count).from_back()
}

/// Returns the length of the list.
pub fn count() -> Operation<u64> {
    Operation::new(MemberOp::new(List, Action::Count), to_count)
}

/// Returns the elements from index `start` through `stop`.
pub fn range(start: i64, stop: i64) -> Operation<Vec<Bytes>> {
    Operation::new(
        MemberOp::new(List, Action::Read).with_range(MemberRange::ranks(start, stop)),
        to_values,
    )
}

/// Replaces the element at `index`. Fails with `OUT_OF_RANGE` or `KEY_NOT_FOUND` if there is none.
pub fn replace(index: i64, element: impl AsRef<[u8]>) -> Operation<()> {
    Operation::new(
        MemberOp {
            index,
            ..with_values(List, Action::Replace, [element])
        },
        drop,
    )
}

/// Removes the first `count` elements that equal `element`, and returns their number.
pub fn remove(element: impl AsRef<[u8]>, count: u64) -> Operation<u64> {
    Operation::new(
        MemberOp {
            count,
            ..with_values(List, Action::RemoveEqual, [element])
        },
        to_count,
    )
}

/// Keeps only the elements from index `start` through `stop`.
pub fn trim(start: i64, stop: i64) -> Operation<()> {
    Operation::new(
        MemberOp::new(List, Action::Trim).with_range(MemberRange::ranks(start, stop)),
        drop,
    )
}
