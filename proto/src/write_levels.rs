//! The write level of a transaction, which each of its writes carries.

use crate::kv::v1::action::Action as Kind;
use crate::kv::v1::{Action, Transact, WriteLevel};

impl Action {
    /// Returns the level of a write, or `None` for a read and for a write without one.
    #[must_use]
    pub fn level(&self) -> Option<WriteLevel> {
        match self.action.as_ref()? {
            Kind::Get(_) => None,
            Kind::Put(put) => put.level,
            Kind::Delete(delete) => delete.level,
            Kind::Add(add) => add.level,
            Kind::Expire(expire) => expire.level,
            Kind::ChangeFields(change) => change.level,
            Kind::ChangeMembers(change) => change.level,
            Kind::BoundedWrite(bounded) => bounded.level(),
        }
    }
}

impl Transact {
    /// Returns the transaction with `level` set on all of its writes.
    #[must_use]
    pub fn with_level(mut self, level: Option<WriteLevel>) -> Self {
        let actions = self.then.iter_mut().chain(&mut self.otherwise);
        for action in actions.filter_map(|action| action.action.as_mut()) {
            match action {
                Kind::Get(_) => {}
                Kind::Put(put) => put.level = level,
                Kind::Delete(delete) => delete.level = level,
                Kind::Add(add) => add.level = level,
                Kind::Expire(expire) => expire.level = level,
                Kind::ChangeFields(change) => change.level = level,
                Kind::ChangeMembers(change) => change.level = level,
                Kind::BoundedWrite(bounded) => bounded.set_level(level),
            }
        }
        self
    }
}
