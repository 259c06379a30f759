//! Constructors for the operations on sets, sorted sets and lists.

use prost::bytes::Bytes;

use crate::kv::v1::member_op::Action;
use crate::kv::v1::{CollectionType, Member, MemberOp, MemberRange};

impl MemberOp {
    /// Creates an operation without arguments.
    pub fn new(collection: CollectionType, action: Action) -> Self {
        Self {
            r#type: collection.into(),
            action: action.into(),
            ..Self::default()
        }
    }

    /// Creates the operation that stores `members` in a copy of a collection, where the first has `index`.
    /// Repeating it changes nothing.
    pub fn filling(collection: CollectionType, index: u32, members: Vec<Member>) -> Self {
        if collection == CollectionType::List {
            Self {
                members,
                index: index.into(),
                ..Self::new(collection, Action::Place)
            }
        } else {
            Self {
                members,
                ..Self::new(collection, Action::Add)
            }
        }
    }

    /// Sets the members that the operation names, without scores.
    #[must_use]
    pub fn with_values(self, values: impl IntoIterator<Item = Bytes>) -> Self {
        let members = values.into_iter().map(|value| Member { value, score: 0.0 });
        Self {
            members: members.collect(),
            ..self
        }
    }

    /// Sets the range.
    #[must_use]
    pub fn with_range(self, range: MemberRange) -> Self {
        Self {
            range: Some(range),
            ..self
        }
    }

    /// Returns whether the operation can change the collection.
    pub fn is_write(&self) -> bool {
        !matches!(
            self.action(),
            Action::Count | Action::Read | Action::Find | Action::Rank | Action::Sample
        )
    }
}

impl MemberRange {
    /// Selects the members with the ranks from `start` through `stop`. A negative rank counts from the end.
    pub fn ranks(start: i64, stop: i64) -> Self {
        Self {
            start: Some(start),
            stop: Some(stop),
            ..Self::default()
        }
    }
}
