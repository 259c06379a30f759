//! The buffered write of one key, which has the combined effect of all the transaction's writes to it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::action::Action;

use super::field_changes::FieldChanges;
use super::ttl_change::TtlChange;
use crate::reason;
use crate::values::entry::{Entry, Expiry, Map, add_to_counter, not_a_number, out_of_range};
use crate::values::error::{Error, ErrorKind};
use crate::values::options::ReadLevel;
use crate::values::results::{ServedBy, Sibling, Versions};
use crate::values::tokens_and_op_ids::{Context, SessionToken};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum BufferedWrite {
    Put(Bytes, TtlChange),
    Delete,
    /// An increment of the stored counter, which the transaction need not have read.
    Add(i64, TtlChange),
    /// A change of the TTL alone.
    Expire(TtlChange),
    /// Changes to fields of the stored map.
    Fields(FieldChanges, TtlChange),
    /// A map that replaces whatever is stored. It has at least one field.
    NewMap(BTreeMap<Bytes, Bytes>, TtlChange),
    /// Operations on the stored collection or, with the intent `Overwrite`, on an empty one.
    Members(Vec<wire::MemberOp>, wire::Intent, TtlChange),
}

impl BufferedWrite {
    /// Returns the single write that is equivalent to `earlier` followed by this one.
    pub(super) fn after(self, earlier: &Self) -> Result<Self, Error> {
        let ttl = earlier.ttl().then(self.ttl());
        Ok(match (earlier.clone(), self) {
            (_, Self::Delete) => Self::Delete,
            (_, Self::Put(value, _)) => Self::Put(value, ttl),
            (_, Self::NewMap(fields, _)) => Self::NewMap(fields, ttl),
            (Self::Delete, Self::Expire(_)) => return Err(key_not_found()),
            (earlier, Self::Expire(_)) => earlier.with_ttl(ttl),
            (Self::Expire(_), later) => later.with_ttl(ttl),
            (Self::Add(before, _), Self::Add(by, _)) => {
                Self::Add(before.checked_add(by).ok_or_else(out_of_range)?, ttl)
            }
            (Self::Delete, Self::Add(by, _)) => Self::Put(add_to_counter(None, by)?, ttl),
            (Self::Put(value, _), Self::Add(by, _)) => {
                Self::Put(add_to_counter(Some(&value), by)?, ttl)
            }
            (Self::Fields(before, _), Self::Fields(changes, _)) => {
                Self::Fields(before.then(changes)?, ttl)
            }
            (Self::Delete, Self::Fields(changes, _)) => {
                Self::new_map(changes.apply(BTreeMap::new())?, ttl)
            }
            (Self::NewMap(fields, _), Self::Fields(changes, _)) => {
                Self::new_map(changes.apply(fields)?, ttl)
            }
            (Self::Delete, Self::Members(ops, ..)) => {
                Self::Members(ops, wire::Intent::Overwrite, ttl)
            }
            (Self::Members(before, intent, _), Self::Members(ops, ..)) => {
                Self::Members([before, ops].concat(), intent, ttl)
            }
            (Self::Members(..), _) | (_, Self::Members(..)) => {
                let message = "the transaction uses one key both as a collection and as another type: delete the key in between";
                return Err(Error::new(ErrorKind::Refused, reason::WRONG_TYPE, message));
            }
            (Self::Put(..) | Self::Add(..), Self::Fields(..))
            | (Self::Fields(..) | Self::NewMap(..), Self::Add(..)) => {
                let message = "the transaction uses one key both as a map and as a plain value: delete the key in between";
                return Err(Error::new(ErrorKind::Refused, reason::WRONG_TYPE, message));
            }
        })
    }

    fn new_map(fields: BTreeMap<Bytes, Bytes>, ttl: TtlChange) -> Self {
        if fields.is_empty() {
            Self::Delete
        } else {
            Self::NewMap(fields, ttl)
        }
    }

    const fn ttl(&self) -> TtlChange {
        match self {
            Self::Delete => TtlChange::Remove,
            Self::Put(_, ttl)
            | Self::Add(_, ttl)
            | Self::Expire(ttl)
            | Self::Fields(_, ttl)
            | Self::Members(_, _, ttl)
            | Self::NewMap(_, ttl) => *ttl,
        }
    }

    fn with_ttl(mut self, new: TtlChange) -> Self {
        match &mut self {
            Self::Delete => {}
            Self::Put(_, ttl)
            | Self::Add(_, ttl)
            | Self::Expire(ttl)
            | Self::Fields(_, ttl)
            | Self::Members(_, _, ttl)
            | Self::NewMap(_, ttl) => *ttl = new,
        }
        self
    }

    /// Returns whether the commit request needs the stored expiry time, because a node cannot keep it for a put.
    pub(super) const fn needs_stored_expiry(&self) -> bool {
        matches!(self, Self::Put(_, TtlChange::Keep))
    }

    /// Returns whether the key's state after this write depends on its stored state.
    pub(super) const fn depends_on_stored(&self) -> bool {
        self.needs_stored_expiry()
            || matches!(self, Self::Add(..) | Self::Expire(_) | Self::Fields(..))
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Put(value, _) => value.len(),
            Self::Fields(changes, _) => changes.size_bytes(),
            Self::NewMap(fields, _) => fields
                .iter()
                .map(|(name, value)| name.len() + value.len())
                .sum(),
            Self::Members(ops, ..) => ops.iter().map(prost::Message::encoded_len).sum(),
            Self::Delete | Self::Add(..) | Self::Expire(_) => 0,
        }
    }

    /// Returns the entry that a read sees after this write is applied to `stored`.
    pub(super) fn apply(&self, mut stored: Entry) -> Result<Entry, Error> {
        let (key, expiry) = (stored.key.clone(), self.ttl().apply(stored.last_expiry()));
        Ok(match self {
            Self::Put(value, _) => buffered_entry(key, Some(value.clone()), expiry),
            Self::Delete => absent_entry(key),
            Self::Add(by, _) => {
                let before = stored
                    .found
                    .then(|| stored.value().ok_or_else(not_a_number))
                    .transpose()?;
                buffered_entry(key, Some(add_to_counter(before, *by)?), expiry)
            }
            Self::Expire(_) => {
                stored.expiries = vec![expiry; stored.siblings.len()];
                stored
            }
            Self::Fields(changes, _) => map_entry(key, changes.apply(stored.fields()?)?, expiry),
            Self::NewMap(fields, _) => map_entry(key, fields.clone(), expiry),
            Self::Members(..) => {
                return Err(Error::invalid(
                    "the transaction has changed this collection: read its members with `run`",
                ));
            }
        })
    }

    /// Converts the write into an action of the commit request. `intent` applies to a put or a delete.
    pub(super) fn to_action(
        &self,
        key: Bytes,
        intent: wire::Intent,
        stored_expiry: Option<Expiry>,
    ) -> wire::Action {
        let ttl = match stored_expiry {
            Some(expiry) if self.needs_stored_expiry() => TtlChange::At(expiry),
            Some(_) | None => self.ttl(),
        };
        let ((ttl_ms, expires_at_ms), renews) = (ttl.to_wire(), ttl != TtlChange::Keep);
        let change_fields = |key, fields, intent: wire::Intent| {
            Action::ChangeFields(wire::ChangeFields {
                key,
                fields,
                intent: intent.into(),
                ttl_ms,
                renews,
                expires_at_ms,
                ..wire::ChangeFields::default()
            })
        };
        let intent = intent.into();
        let action = match self {
            Self::Put(value, _) => Action::Put(wire::Put {
                key,
                value: value.clone(),
                intent,
                ttl_ms,
                expires_at_ms,
                ..wire::Put::default()
            }),
            Self::Delete => Action::Delete(wire::Delete {
                key,
                intent,
                ..wire::Delete::default()
            }),
            Self::Add(by, _) => Action::Add(wire::Add {
                key,
                by: *by,
                ttl_ms,
                renews,
                expires_at_ms,
                ..wire::Add::default()
            }),
            Self::Expire(_) => Action::Expire(wire::Expire {
                key,
                ttl_ms,
                expires_at_ms,
                ..wire::Expire::default()
            }),
            Self::Members(ops, intent, _) => Action::ChangeMembers(wire::ChangeMembers {
                key,
                ops: ops.clone(),
                intent: (*intent).into(),
                ttl_ms,
                renews,
                expires_at_ms,
                ..wire::ChangeMembers::default()
            }),
            Self::Fields(changes, _) => change_fields(key, changes.to_wire(), wire::Intent::Blind),
            Self::NewMap(fields, _) => {
                let put = |(name, value)| wire::FieldChange {
                    name,
                    change: Some(wire::field_change::Change::Put(value)),
                };
                change_fields(
                    key,
                    fields.clone().into_iter().map(put).collect(),
                    wire::Intent::Overwrite,
                )
            }
        };
        wire::Action {
            action: Some(action),
        }
    }
}

fn key_not_found() -> Error {
    let message = "cannot change the TTL of a key that the transaction has deleted";
    Error::new(ErrorKind::NotFound, reason::KEY_NOT_FOUND, message)
}

pub(super) fn absent_entry(key: Bytes) -> Entry {
    buffered_entry(key, None, None)
}

fn map_entry(key: Bytes, fields: BTreeMap<Bytes, Bytes>, expiry: Option<Expiry>) -> Entry {
    if fields.is_empty() {
        return absent_entry(key);
    }
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let json: serde_json::Value = fields
        .iter()
        .map(|(name, value)| (text(name), text(value)))
        .collect();
    Entry {
        map: Some((
            0,
            Map {
                fields,
                ..Map::default()
            },
        )),
        ..buffered_entry(key, Some(json.to_string().into()), expiry)
    }
}

/// Builds the entry that a transaction sees when it reads its own buffered write. It has no dot,
/// because no node has applied it yet.
pub(super) fn buffered_entry(key: Bytes, value: Option<Bytes>, expiry: Option<Expiry>) -> Entry {
    let sibling = |value| Sibling {
        value,
        deleted: false,
        dot: String::new(),
        dots: Vec::new(),
        zone: String::new(),
        written_at_ms: 0,
        age: Duration::ZERO,
        op_id: None,
        held_by: Vec::new(),
    };
    let siblings: Vec<Sibling> = value.into_iter().map(sibling).collect();
    let expiries = vec![expiry; siblings.len()];
    let versions = Versions {
        key,
        found: !siblings.is_empty(),
        siblings,
        context: Context::default(),
        level: ReadLevel::Linearizable,
        served_by: ServedBy::default(),
        staleness: Some(Duration::ZERO),
        zones: Vec::new(),
        mirror: None,
        mirrors: Vec::new(),
        session: SessionToken::default(),
    };
    Entry {
        expiries,
        ..versions.into()
    }
}

#[cfg(test)]
mod tests {
    use wire::field_change::Change;

    use super::*;

    const fn at(at_ms: u64) -> Expiry {
        Expiry {
            at_ms,
            left: Duration::ZERO,
        }
    }

    fn field(change: Change) -> BufferedWrite {
        BufferedWrite::Fields(FieldChanges([("f".into(), change)].into()), TtlChange::Keep)
    }

    #[test]
    fn combined_write_has_the_effect_of_both() {
        let writes = [
            BufferedWrite::Put("1".into(), TtlChange::Remove),
            BufferedWrite::Put("2".into(), TtlChange::Keep),
            BufferedWrite::Put("3".into(), TtlChange::At(at(3))),
            BufferedWrite::Delete,
            BufferedWrite::Add(4, TtlChange::Keep),
            BufferedWrite::Expire(TtlChange::At(at(5))),
            BufferedWrite::Expire(TtlChange::Remove),
            field(Change::Put("6".into())),
            field(Change::Add(7)),
        ];
        let states = [
            buffered_entry("k".into(), Some("8".into()), Some(at(8))),
            map_entry("k".into(), [("f".into(), "9".into())].into(), Some(at(9))),
        ];
        let mut compared = 0;
        for stored in &states {
            for (first, second) in writes
                .iter()
                .flat_map(|first| writes.iter().map(move |second| (first, second)))
            {
                let Ok(between) = first.apply(stored.clone()) else {
                    continue;
                };
                let stepwise = second.apply(between).ok();
                let combined = second
                    .clone()
                    .after(first)
                    .and_then(|both| both.apply(stored.clone()));
                if matches!(
                    (first, second),
                    (BufferedWrite::Delete, BufferedWrite::Expire(_))
                ) {
                    assert_eq!(combined.unwrap_err().reason(), reason::KEY_NOT_FOUND);
                } else {
                    compared += usize::from(stepwise.is_some());
                    assert_eq!(combined.ok(), stepwise, "{first:?}, then {second:?}");
                }
            }
        }
        assert!(compared > 100, "{compared}");
    }

    #[test]
    fn increment_of_text_or_past_the_range_is_rejected() {
        let add = BufferedWrite::Add(1, TtlChange::Keep);
        let reason = |earlier| add.clone().after(&earlier).unwrap_err().reason().to_owned();
        assert_eq!(
            reason(BufferedWrite::Put("text".into(), TtlChange::Remove)),
            reason::NOT_A_NUMBER
        );
        assert_eq!(
            reason(BufferedWrite::Add(i64::MAX, TtlChange::Keep)),
            reason::OUT_OF_RANGE
        );
        assert_eq!(reason(field(Change::Add(1))), reason::WRONG_TYPE);
    }
}
