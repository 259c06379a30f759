//! Transactions and counters of the mock node.
//!
//! A transaction detects that a key has changed by comparing the key's stamp, an opaque version
//! token. In this mock, the stamp is the dot of the key's newest sibling.

use meridian_client::proto::kv::v1 as kv;
use tonic::codegen::Bytes;

use super::MockNodeState;

type Siblings = [kv::Sibling];

pub(super) fn stamp_of(siblings: &Siblings) -> Bytes {
    let dot = siblings.last().and_then(|sibling| sibling.dot.clone());
    dot.map_or_else(|| "absent".to_owned(), |dot| dot.text)
        .into_bytes()
        .into()
}

impl MockNodeState {
    pub(super) fn range_stamp(&self, from: &[u8], to: &[u8]) -> kv::RangeStamp {
        let keys = self.keys.range(from.to_vec()..);
        let keys = keys.filter(|(key, _)| to.is_empty() || key.as_slice() < to);
        let stamps: Vec<_> = keys.map(|(key, all)| (key, stamp_of(all))).collect();
        kv::RangeStamp {
            shard: 0,
            from: from.to_vec().into(),
            to: to.to_vec().into(),
            stamp: format!("{stamps:?}").into(),
        }
    }

    fn siblings(&self, key: &Bytes) -> &Siblings {
        self.keys.get(key.as_ref()).map_or(&[], Vec::as_slice)
    }

    fn has_value(&self, key: &Bytes, value: &Bytes) -> bool {
        matches!(self.siblings(key), [only] if only.value == *value)
    }

    pub(super) fn add(&mut self, add: &kv::Add) -> kv::outcome::Outcome {
        let current = match self.siblings(&add.key) {
            [] => Some(0),
            [only] => std::str::from_utf8(&only.value)
                .ok()
                .and_then(|text| text.parse().ok()),
            _ => None,
        };
        let Some(current) = current else {
            return error_outcome("NOT_A_NUMBER", kv::Effect::None, 9);
        };
        let number: i64 = current + add.by;
        let sibling = kv::Sibling {
            value: number.to_string().into(),
            ..kv::Sibling::default()
        };
        self.keys.insert(add.key.to_vec(), vec![sibling]);
        kv::outcome::Outcome::Write(kv::WriteResponse {
            number: Some(number),
            ..kv::WriteResponse::default()
        })
    }

    /// Returns whether a write may proceed: either it has no value condition, or `key` has the
    /// `expected` value.
    pub(super) fn value_matches(&self, key: &Bytes, intent: kv::Intent, expected: &Bytes) -> bool {
        intent != kv::Intent::IfValue || self.has_value(key, expected)
    }

    fn evaluate(&self, compare: &kv::Compare) -> bool {
        use kv::compare::Compare;
        match compare.compare.as_ref().unwrap() {
            Compare::Unchanged(read) => stamp_of(self.siblings(&read.key)) == read.stamp,
            Compare::RangeUnchanged(range) => self.range_stamp(&range.from, &range.to) == *range,
            Compare::Absent(key) => self.siblings(key).is_empty(),
            Compare::Exists(key) => !self.siblings(key).is_empty(),
            Compare::Value(expected) => self.has_value(&expected.key, &expected.value),
            Compare::Members(_) => false,
            Compare::Context(expected) => {
                super::context_of(self.siblings(&expected.key)) == expected.context
            }
        }
    }

    pub(super) fn validate(&self, validate: &kv::Validate) -> kv::outcome::Outcome {
        let holds = validate
            .compare
            .iter()
            .all(|compare| self.evaluate(compare));
        kv::outcome::Outcome::Validate(kv::ValidateResponse { holds })
    }

    pub(super) fn transact(&mut self, transact: &kv::Transact) -> kv::outcome::Outcome {
        if !self.concurrent_writes.is_empty() {
            let (key, value) = self.concurrent_writes.remove(0);
            self.put(kv::Put {
                key: key.into(),
                value: value.into(),
                ..kv::Put::default()
            });
        }
        if self.outcome_unknown {
            return error_outcome("OUTCOME_UNKNOWN", kv::Effect::Unknown, 4);
        }
        let succeeded = transact
            .compare
            .iter()
            .all(|compare| self.evaluate(compare));
        let actions = if succeeded {
            &transact.then
        } else {
            &transact.otherwise
        };
        if !succeeded && actions.is_empty() {
            return error_outcome("CONFLICT", kv::Effect::None, 10);
        }
        let actions = actions.iter().map(|action| action.action.clone().unwrap());
        kv::outcome::Outcome::Transact(kv::TransactResponse {
            succeeded,
            results: actions.map(|action| self.run_action(action)).collect(),
            parts: 1,
            zones: vec!["a".to_owned()],
            op_id: transact.op_id.clone(),
            ..kv::TransactResponse::default()
        })
    }

    fn run_action(&mut self, action: kv::action::Action) -> kv::ActionResult {
        use kv::action::Action;
        use kv::action_result::Result as ActionOutcome;
        let (key, result) = match action {
            Action::Get(get) => (get.key.clone(), Some(ActionOutcome::Get(self.get(&get)))),
            Action::Put(put) => {
                let key = put.key.clone();
                let written = if let kv::outcome::Outcome::Write(write) = self.put(put) {
                    write.receipt
                } else {
                    None
                };
                (key, written.map(ActionOutcome::Write))
            }
            Action::Delete(delete) => {
                self.keys.remove(delete.key.as_ref());
                (
                    delete.key,
                    Some(ActionOutcome::Write(kv::Receipt::default())),
                )
            }
            // The mock does not implement these actions in transactions.
            bounded @ Action::BoundedWrite(_) => (
                kv::Action {
                    action: Some(bounded),
                }
                .key()
                .unwrap()
                .clone(),
                None,
            ),
            Action::Add(kv::Add { key, .. })
            | Action::Expire(kv::Expire { key, .. })
            | Action::ChangeMembers(kv::ChangeMembers { key, .. })
            | Action::ChangeFields(kv::ChangeFields { key, .. }) => (key, None),
        };
        kv::ActionResult { key, result }
    }
}

pub(super) fn error_outcome(reason: &str, effect: kv::Effect, code: i32) -> kv::outcome::Outcome {
    kv::outcome::Outcome::Error(kv::Error {
        reason: reason.to_owned(),
        effect: effect.into(),
        code,
        ..kv::Error::default()
    })
}
