//! The fields that both kinds of bounded write have.

use prost::bytes::Bytes;

use crate::kv::v1::bounded_write::Write;
use crate::kv::v1::{BoundedWrite, OpId, WriteLevel};

impl BoundedWrite {
    /// Returns the key, unless the write is missing.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        self.write.as_ref().map(|write| match write {
            Write::Add(add) => &add.key,
            Write::ChangeFields(change) => &change.key,
        })
    }

    /// Returns the write level, if there is one.
    #[must_use]
    pub fn level(&self) -> Option<WriteLevel> {
        match self.write.as_ref()? {
            Write::Add(add) => add.level,
            Write::ChangeFields(change) => change.level,
        }
    }

    /// Replaces the write level.
    pub const fn set_level(&mut self, level: Option<WriteLevel>) {
        match &mut self.write {
            Some(Write::Add(add)) => add.level = level,
            Some(Write::ChangeFields(change)) => change.level = level,
            None => {}
        }
    }

    /// Returns the field that holds the op id, unless the write is missing.
    pub fn op_id_mut(&mut self) -> Option<&mut Option<OpId>> {
        self.write.as_mut().map(|write| match write {
            Write::Add(add) => &mut add.op_id,
            Write::ChangeFields(change) => &mut change.op_id,
        })
    }
}
