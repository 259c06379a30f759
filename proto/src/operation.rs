//! Accessors for the properties that all operations and transaction actions share: key, op id, levels, size, and whether
//! they write. Clients, nodes and the Redis front end use them.

use prost::bytes::Bytes;

use crate::kv::v1::action::Action as ActionKind;
use crate::kv::v1::bounded_write::Write;
use crate::kv::v1::operation::Operation;
use crate::kv::v1::{
    Action, BoundedWrite, Get, OpId, ReadLevel, ReservingGet, Transact, WriteLevel,
};

/// Evaluates `$fields` for the write of one key that `$value` is, or returns `None` if it is one of `$others`. All such
/// writes have the fields `key`, `level` and `op_id`.
macro_rules! of_write {
    ($kind:ident, $value:expr, $others:pat, $write:ident => $fields:expr) => {
        match $value {
            $kind::Put($write) => Some($fields),
            $kind::Delete($write) => Some($fields),
            $kind::Expire($write) => Some($fields),
            $kind::ChangeMembers($write) => Some($fields),
            $kind::Add($write)
            | $kind::BoundedWrite(BoundedWrite {
                write: Some(Write::Add($write)),
                ..
            }) => Some($fields),
            $kind::ChangeFields($write)
            | $kind::BoundedWrite(BoundedWrite {
                write: Some(Write::ChangeFields($write)),
                ..
            }) => Some($fields),
            $kind::BoundedWrite(BoundedWrite { write: None, .. }) | $others => None,
        }
    };
}

/// Matches the operations that are not a write of one key.
macro_rules! no_single_write {
    () => {
        Operation::Get(_)
            | Operation::ReservingGet(_)
            | Operation::Scan(_)
            | Operation::DescendingScan(_)
            | Operation::Query(_)
            | Operation::Validate(_)
            | Operation::Transact(_)
    };
}

impl Operation {
    fn write_fields(&self) -> Option<(&Bytes, Option<WriteLevel>)> {
        of_write!(Self, self, no_single_write!(), write => (&write.key, write.level))
    }

    fn write_fields_mut(&mut self) -> Option<(&mut Option<OpId>, &mut Option<WriteLevel>)> {
        of_write!(Self, self, no_single_write!(), write => (&mut write.op_id, &mut write.level))
    }

    /// Returns the key, if the operation reads or writes a single one.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        if let Self::Get(Get { key, .. }) | Self::ReservingGet(ReservingGet { key, .. }) = self {
            return Some(key);
        }
        self.write_fields().map(|(key, _)| key)
    }

    /// Returns whether the operation may change data.
    #[must_use]
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Transact(_)) || self.write_fields().is_some()
    }

    /// Returns the keys that the operation may change.
    pub fn written_keys(&self) -> impl Iterator<Item = &Bytes> {
        let transact = if let Self::Transact(transact) = self {
            Some(transact)
        } else {
            None
        };
        let of_actions = transact.into_iter().flat_map(Transact::written_keys);
        self.write_fields()
            .map(|(key, _)| key)
            .into_iter()
            .chain(of_actions)
    }

    /// Returns the field that holds the op id of a write or a transaction.
    pub fn op_id_mut(&mut self) -> Option<&mut Option<OpId>> {
        if let Self::Transact(transact) = self {
            return Some(&mut transact.op_id);
        }
        self.write_fields_mut().map(|(op_id, _)| op_id)
    }

    /// Returns the level of a write of one key, if it has one.
    #[must_use]
    pub fn write_level(&self) -> Option<WriteLevel> {
        self.write_fields()?.1
    }

    /// Replaces the level of a write of one key. Other operations are unchanged.
    pub fn set_write_level(&mut self, level: Option<WriteLevel>) {
        if let Some((_, own)) = self.write_fields_mut() {
            *own = level;
        }
    }

    /// Returns the level of a get, a scan or a query, if it has one.
    #[must_use]
    pub const fn read_level(&self) -> Option<&ReadLevel> {
        if let Self::Get(get) = self {
            get.level.as_ref()
        } else if let Self::Scan(scan) | Self::DescendingScan(scan) = self {
            scan.level.as_ref()
        } else if let Self::Query(query) = self {
            query.level.as_ref()
        } else {
            None
        }
    }

    /// Returns the approximate size of the operation. Puts and gets, which are the most frequent, are not encoded for it.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        let sum = |parts: &[&Bytes]| parts.iter().map(|part| part.len()).sum();
        if let Self::Put(put) = self {
            sum(&[
                &put.key,
                &put.value,
                &put.session,
                &put.context,
                &put.expected,
            ])
        } else if let Self::Get(get) = self {
            sum(&[&get.key, &get.session, &get.view])
                + get
                    .members
                    .iter()
                    .map(prost::Message::encoded_len)
                    .sum::<usize>()
        } else {
            self.encoded_len()
        }
    }
}

impl Action {
    fn write_fields(&self) -> Option<(&Bytes, Option<WriteLevel>)> {
        of_write!(ActionKind, self.action.as_ref()?, ActionKind::Get(_), write => (&write.key, write.level))
    }

    /// Returns the key that the action reads or writes.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        if let Some(ActionKind::Get(get)) = &self.action {
            return Some(&get.key);
        }
        self.write_fields().map(|(key, _)| key)
    }

    /// Returns the level of a write, or `None` for a read and for a write without one.
    #[must_use]
    pub fn level(&self) -> Option<WriteLevel> {
        self.write_fields()?.1
    }
}

impl Transact {
    /// Returns the actions of both branches.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Returns the keys that either branch writes.
    pub fn written_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.actions()
            .filter_map(Action::write_fields)
            .map(|(key, _)| key)
    }

    /// Returns the transaction with `level` set on all of its writes.
    #[must_use]
    pub fn with_level(mut self, level: Option<WriteLevel>) -> Self {
        let actions = self.then.iter_mut().chain(&mut self.otherwise);
        for action in actions.filter_map(|action| action.action.as_mut()) {
            if let Some(own) =
                of_write!(ActionKind, action, ActionKind::Get(_), write => &mut write.level)
            {
                *own = level;
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::v1::{Add, Put};

    const LEVEL: Option<WriteLevel> = Some(WriteLevel { kind: 2, zones: 2 });

    fn bounded(write: Option<Write>) -> BoundedWrite {
        BoundedWrite {
            write,
            ..BoundedWrite::default()
        }
    }

    #[test]
    fn bounded_write_has_the_key_and_level_of_its_increment() {
        let add = Add {
            key: "stock".into(),
            ..Add::default()
        };
        let mut operation = Operation::BoundedWrite(bounded(Some(Write::Add(add))));
        operation.set_write_level(LEVEL);

        assert_eq!(operation.key().unwrap(), "stock");
        assert_eq!(operation.write_level(), LEVEL);
        assert!(operation.is_write() && operation.op_id_mut().is_some());
    }

    #[test]
    fn transaction_writes_the_keys_of_both_branches_but_not_those_that_it_reads() {
        let action = |kind| Action { action: Some(kind) };
        let put = |key: &'static str| {
            action(ActionKind::Put(Put {
                key: key.into(),
                ..Put::default()
            }))
        };
        let get = action(ActionKind::Get(Get {
            key: "read".into(),
            ..Get::default()
        }));
        let transact = Transact {
            then: vec![get, put("a")],
            otherwise: vec![put("b")],
            ..Transact::default()
        }
        .with_level(LEVEL);

        assert_eq!(
            Vec::from_iter(transact.actions().map(Action::level)),
            [None, LEVEL, LEVEL]
        );
        assert_eq!(
            Vec::from_iter(Operation::Transact(transact).written_keys()),
            ["a", "b"]
        );
    }

    #[test]
    fn bounded_write_without_a_write_has_no_key_or_op_id() {
        let mut operation = Operation::BoundedWrite(bounded(None));
        assert!(operation.key().is_none() && operation.op_id_mut().is_none());
    }
}
