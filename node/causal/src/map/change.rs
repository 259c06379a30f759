//! What a client asks of a map. The group makes one effect of it for each part that it changes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What becomes of one field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FieldChange {
    /// It has this value.
    Put(Bytes),
    /// The same if it has none; else nothing at all is done.
    PutIfAbsent(Bytes),
    /// It goes.
    Delete,
    /// This is added to its number.
    Add(i64),
}

/// Changes of fields of one key, all or none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MapChange {
    /// Each name once.
    pub fields: Vec<(Bytes, FieldChange)>,
    /// The map gets the time to live of the write, whichever it had. Else only one that begins does.
    pub renews: bool,
}

impl FieldChange {
    /// The value that it puts.
    pub const fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Put(value) | Self::PutIfAbsent(value) => Some(value),
            Self::Delete | Self::Add(_) => None,
        }
    }
}

impl MapChange {
    /// The last field that is added to: its sum is told.
    pub fn added_to(&self) -> Option<&Bytes> {
        let mut fields = self.fields.iter().rev();
        fields.find_map(|(name, change)| matches!(change, FieldChange::Add(_)).then_some(name))
    }

    /// Whether what the zone holds decides if it is done.
    pub fn is_conditional(&self) -> bool {
        let mut changes = self.fields.iter();
        changes.any(|(_, change)| matches!(change, FieldChange::PutIfAbsent(_)))
    }

    /// Whether nothing comes by it.
    pub fn only_deletes(&self) -> bool {
        let mut changes = self.fields.iter();
        !self.renews && changes.all(|(_, change)| *change == FieldChange::Delete)
    }

    /// Bytes of its names and values.
    pub fn size_bytes(&self) -> usize {
        let bytes = |(name, change): &(Bytes, FieldChange)| {
            name.len() + change.value().map_or(size_of::<i64>(), Bytes::len)
        };
        self.fields.iter().map(bytes).sum()
    }
}
