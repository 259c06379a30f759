//! Builds the objects of `--json` output. Scripts depend on them, so fields may be added but never
//! renamed.

mod errors;
mod keyspaces;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use az::SaturatingAs;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use meridian_client::collections::{CollectionType, Member};
use meridian_client::proto::admin::v1 as admin;
use meridian_client::{
    Entry, Expiry, KeyChange, LeaseRef, ReadLevel, Receipt, ServedBy, SessionToken, Sibling,
    Versions, WriteLevel, Written, ZoneMirrored,
};
use serde_json::{Map, Value, json};

pub(crate) use errors::error;
pub(crate) use errors::failure;
pub(crate) use errors::local_error;
pub(crate) use keyspaces::digest;
pub(crate) use keyspaces::divergence;
pub(crate) use keyspaces::fault;
pub(crate) use keyspaces::keyspace;
pub(crate) use keyspaces::lag;
pub(crate) use keyspaces::recovered_key;
pub(crate) use keyspaces::recovery_counts;

/// Sets the field `name` to `bytes` as text. If the bytes are not UTF-8, sets `<name>_base64`
/// instead.
pub(crate) fn set_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_not_text) => object.insert(format!("{name}_base64"), BASE64.encode(bytes).into()),
    };
}

fn with_key(key: &[u8], rest: Value) -> Value {
    let mut object = Map::new();
    set_bytes(&mut object, "key", key);
    if let Value::Object(rest) = rest {
        object.extend(rest);
    }
    Value::Object(object)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().saturating_as::<u64>()
}

pub(crate) fn time(ms: u64) -> String {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms));
    // This is the end of the year 9999. Later times cannot be formatted as RFC 3339.
    let printable = time.filter(|_| ms < 253_402_300_800_000);
    printable.map_or_else(String::new, |time| {
        humantime::format_rfc3339_millis(time).to_string()
    })
}

pub(crate) fn read_level(level: ReadLevel) -> String {
    match level {
        ReadLevel::OfKeyspace => "default".to_owned(),
        ReadLevel::Linearizable => "linearizable".to_owned(),
        ReadLevel::Eventual => "eventual".to_owned(),
        ReadLevel::Session => "session".to_owned(),
        ReadLevel::Bounded(age) => format!("bounded:{}", humantime::format_duration(age)),
        ReadLevel::Zones(zones) => format!("zones:{zones}"),
    }
}

pub(crate) fn write_level(level: WriteLevel) -> String {
    match level {
        WriteLevel::Zone => "zone".to_owned(),
        WriteLevel::Zones(zones) => format!("zones:{zones}"),
        WriteLevel::All => "all".to_owned(),
    }
}

/// Returns the JSON for a watch event. A deletion has no `value` field.
pub(crate) fn change(change: &KeyChange, revision: Option<String>) -> Value {
    let event = &change.event;
    let mut object = Map::new();
    set_bytes(&mut object, "key", &event.key);
    if let Some(value) = &event.value {
        set_bytes(&mut object, "value", value);
    }
    object.insert("deleted".to_owned(), event.value.is_none().into());
    object.insert("expired".to_owned(), event.expired.into());
    object.insert("dot".to_owned(), event.dot.as_str().into());
    object.insert("zone".to_owned(), event.zone.as_str().into());
    object.insert("written_at".to_owned(), time(event.written_at_ms).into());
    if let Some((id, parts)) = event.transaction {
        let transaction = json!({ "id": format!("{id:032x}"), "parts": parts });
        object.insert("transaction".to_owned(), transaction);
    }
    if !change.is_complete {
        object.insert("complete".to_owned(), false.into());
    }
    if let Some(state) = &change.state {
        object.insert("siblings".to_owned(), siblings(state));
        object.insert("context".to_owned(), state.context.to_string().into());
        object.insert("repeated".to_owned(), change.is_repeat.into());
    }
    object.extend(revision.map(|revision| ("revision".to_owned(), revision.into())));
    Value::Object(object)
}

/// Returns the JSON for a sibling. A tombstone has no `value` field, and a version without a TTL
/// has no expiry fields.
pub(crate) fn sibling(sibling: &Sibling, expiry: Option<Expiry>) -> Value {
    let mut object = Map::new();
    if sibling.deleted {
        object.insert("deleted".to_owned(), true.into());
    } else {
        set_bytes(&mut object, "value", &sibling.value);
    }
    object.insert("dot".to_owned(), sibling.dot.as_str().into());
    object.insert("zone".to_owned(), sibling.zone.as_str().into());
    object.insert("written_at".to_owned(), time(sibling.written_at_ms).into());
    object.insert("age_ms".to_owned(), millis(sibling.age).into());
    if let Some(expiry) = expiry {
        object.insert("expires_at".to_owned(), time(expiry.at_ms).into());
        object.insert("expires_in_ms".to_owned(), millis(expiry.left).into());
    }
    if let Some(op_id) = sibling.op_id {
        object.insert("op_id".to_owned(), op_id.to_string().into());
    }
    if !sibling.dots.is_empty() {
        object.insert("dots".to_owned(), sibling.dots.clone().into());
    }
    if !sibling.held_by.is_empty() {
        object.insert("held_by".to_owned(), sibling.held_by.clone().into());
    }
    Value::Object(object)
}

fn siblings(entry: &Entry) -> Value {
    let all = entry.siblings.iter().enumerate();
    let render = |(index, version)| {
        let mut render = sibling(version, entry.expiry(index));
        if let Some((object, map)) = render.as_object_mut().zip(entry.map(index)) {
            set_fields(object, &map.fields);
        }
        if let Some((object, collection)) = render.as_object_mut().zip(entry.collection(index)) {
            set_members(object, collection.r#type(), &collection.members);
        }
        render
    };
    all.map(render).collect()
}

fn session(token: &SessionToken) -> String {
    token.to_string()
}

fn served_by(by: &ServedBy) -> Value {
    json!({"zone": by.zone, "node": by.node})
}

/// Returns the JSON for the response to a get.
pub(crate) fn versions(versions: &Entry) -> Value {
    let mut rest = json!({
        "found": versions.found,
        "siblings": siblings(versions),
        "context": versions.context.to_string(),
        "level": read_level(versions.level),
        "served_by": served_by(&versions.served_by),
        "staleness_ms": versions.staleness.map(millis),
        "session": session(&versions.session),
    });
    if let (false, Some(object)) = (versions.zones.is_empty(), rest.as_object_mut()) {
        object.insert("zones".to_owned(), versions.zones.clone().into());
        let mirrors = versions.mirrors.iter().map(zone_mirror);
        object.insert("mirrors".to_owned(), mirrors.collect());
    }
    with_key(&versions.key, with_mirror(versions, rest))
}

fn zone_mirror(mirrored: &ZoneMirrored) -> Value {
    json!({
        "zone": mirrored.zone,
        "generation": mirrored.mirror.generation,
        "cut_time_ms": mirrored.mirror.cut_time_ms,
        "age_ms": millis(mirrored.age),
    })
}

/// Adds a `mirror` field to the JSON object `rest` if a mirror served the read. The field has the
/// number, time and age of the snapshot that was read.
fn with_mirror(versions: &Versions, mut rest: Value) -> Value {
    if let (Some(stamp), Some(object)) = (&versions.mirror, rest.as_object_mut()) {
        let mirror = json!({
            "generation": stamp.generation,
            "cut_time_ms": stamp.cut_time_ms,
            "age_ms": versions.staleness.map(millis),
        });
        object.insert("mirror".to_owned(), mirror);
    }
    rest
}

/// Returns the JSON for the state of a keyspace's mirror in one zone.
pub(crate) fn mirror(
    keyspace: &str,
    mirrors: &admin::MirrorResponse,
    zone: &admin::ZoneMirror,
) -> Value {
    let has_snapshot = zone.generation > 0;
    json!({
        "keyspace": keyspace,
        "home": mirrors.home,
        "interval_ms": mirrors.interval_ms,
        "zone": zone.zone,
        "generation": zone.generation,
        "cut_time_ms": has_snapshot.then_some(zone.cut_time_ms),
        "age_ms": has_snapshot.then_some(zone.age_ms),
        "bytes": zone.bytes,
        "keys": zone.keys,
        "receiving": zone.receiving,
        "received_bytes": zone.received_bytes,
        "heard_ms": zone.heard.then_some(zone.heard_ms),
    })
}

/// Returns the JSON for one key of a scan.
pub(crate) fn entry(versions: &Entry) -> Value {
    let rest = json!({
        "found": versions.found,
        "siblings": siblings(versions),
        "context": versions.context.to_string(),
    });
    with_key(&versions.key, with_mirror(versions, rest))
}

/// Returns the JSON for one key of a `--keys-only` scan.
pub(crate) fn key_only(versions: &Versions) -> Value {
    with_key(&versions.key, json!({}))
}

/// Returns the JSON for a key and its counter value.
pub(crate) fn counter(key: &[u8], number: i64) -> Value {
    with_key(key, json!({ "number": number }))
}

/// Stores a map's `fields` in `object`, as a JSON object of strings under the name `fields`. If any
/// name or value is not UTF-8, uses the name `fields_base64` instead, with all names and values
/// encoded.
pub(crate) fn set_fields(object: &mut Map<String, Value>, fields: &BTreeMap<Bytes, Bytes>) {
    let text = |bytes: &Bytes| std::str::from_utf8(bytes).ok().map(str::to_owned);
    let texts = fields
        .iter()
        .map(|(name, value)| Some((text(name)?, text(value)?.into())));
    if let Some(texts) = texts.collect::<Option<Map<_, _>>>() {
        object.insert("fields".to_owned(), texts.into());
    } else {
        let encoded = fields
            .iter()
            .map(|(name, value)| (BASE64.encode(name), BASE64.encode(value).into()));
        object.insert(
            "fields_base64".to_owned(),
            encoded.collect::<Map<_, _>>().into(),
        );
    }
}

/// The name under which JSON objects have the members of each type of collection.
pub(crate) const COLLECTION_NAMES: [(&str, CollectionType); 3] = [
    ("set", CollectionType::Set),
    ("sorted_set", CollectionType::SortedSet),
    ("list", CollectionType::List),
];

/// Stores `members` in `object`, as an array under the name of their type. A member that is not UTF-8 is an
/// object with `base64`, and a member of a sorted set is a pair with its score.
pub(crate) fn set_members(
    object: &mut Map<String, Value>,
    collection: CollectionType,
    members: &[Member],
) {
    let render = |member: &Member| {
        let value = std::str::from_utf8(&member.value).map_or_else(
            |_binary| json!({ "base64": BASE64.encode(&member.value) }),
            Value::from,
        );
        if collection == CollectionType::SortedSet {
            json!([value, score(member.score)])
        } else {
            value
        }
    };
    let name = COLLECTION_NAMES
        .into_iter()
        .find(|(_, known)| *known == collection);
    object.insert(
        name.map_or("members", |(name, _)| name).to_owned(),
        members.iter().map(render).collect(),
    );
}

/// Returns a score as a number, or as `"inf"` or `"-inf"`, for which JSON has no number.
pub(crate) fn score(score: f64) -> Value {
    if score.is_finite() {
        score.into()
    } else {
        score.to_string().into()
    }
}

/// Returns the JSON for a map: its fields, and the field values that lost a conflict.
pub(crate) fn map(key: &[u8], map: &meridian_client::Map) -> Value {
    let lost = map.lost.iter().map(|lost| {
        let mut object = Map::new();
        set_bytes(&mut object, "field", &lost.name);
        set_bytes(&mut object, "value", &lost.value);
        object.insert("zone".to_owned(), lost.zone.as_str().into());
        object.insert("written_at".to_owned(), time(lost.written_at_ms).into());
        Value::Object(object)
    });
    let mut object = Map::new();
    object.insert("found".to_owned(), (!map.fields.is_empty()).into());
    set_fields(&mut object, &map.fields);
    object.insert("lost".to_owned(), lost.collect());
    with_key(key, object.into())
}

/// Returns the JSON for one key in conflict.
pub(crate) fn conflict(versions: &Versions, zones: &[&str], age: Duration) -> Value {
    let rest = json!({
        "count": versions.siblings.len(),
        "zones": zones,
        "age_ms": millis(age),
    });
    with_key(&versions.key, rest)
}

/// Returns a line of `kv conflicts` for a part of a key. `kind` is `field`, `member` or `element`.
pub(crate) fn field_conflict(
    conflict: &meridian_client::FieldConflict,
    kind: &str,
    zones: &[&str],
    age: Duration,
) -> Value {
    let values = conflict.versions.iter().map(|version| {
        let mut object = Map::new();
        set_bytes(&mut object, "value", &version.value);
        object.insert("zone".to_owned(), version.zone.as_str().into());
        object.insert("written_at".to_owned(), time(version.written_at_ms).into());
        Value::Object(object)
    });

    let mut object = Map::new();
    let name = conflict.versions.first().map(|newest| &newest.name[..]);
    set_bytes(&mut object, kind, name.unwrap_or_default());
    object.insert("count".to_owned(), conflict.versions.len().into());
    object.insert("zones".to_owned(), zones.into());
    object.insert("age_ms".to_owned(), millis(age).into());
    object.insert("values".to_owned(), values.collect());
    with_key(&conflict.key, Value::Object(object))
}

/// Returns the JSON that a merge command (`kv resolve --with`) receives on its standard input.
pub(crate) fn merge_input(versions: &Entry) -> Value {
    with_key(&versions.key, json!({"siblings": siblings(versions)}))
}

fn receipt(receipt: &Receipt) -> Value {
    json!({
        "dot": receipt.dot,
        "mode": receipt.mode,
        "level": write_level(receipt.level),
        "zones": receipt.zones,
        "degraded": receipt.degraded,
        "epoch": receipt.epoch,
        "op_id": receipt.op_id.map(|op_id| op_id.to_string()),
    })
}

/// Returns the JSON for one write of a transaction.
pub(crate) fn txn_write(key: &[u8], write_receipt: &Receipt) -> Value {
    with_key(key, json!({"receipt": receipt(write_receipt)}))
}

/// Returns the JSON for the response to a write.
pub(crate) fn written(written: &Written) -> Value {
    let rest = json!({
        "receipt": receipt(&written.receipt),
        "context": written.context.to_string(),
        "session": session(&written.session),
    });
    with_key(&written.key, rest)
}

pub(crate) fn lease(lease: &LeaseRef, ttl: Duration, acquired_at_ms: Option<u64>) -> Value {
    let mut object = Map::new();
    set_bytes(&mut object, "name", &lease.name);
    object.insert("token".to_owned(), lease.token.into());
    object.insert("ttl_ms".to_owned(), millis(ttl).into());
    if let Some(acquired_at_ms) = acquired_at_ms {
        object.insert("acquired_at".to_owned(), time(acquired_at_ms).into());
    }
    Value::Object(object)
}

pub(crate) fn unlocked(keyspace: &str, zones: &[String]) -> Value {
    json!({"keyspace": keyspace, "unlocked": zones})
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_client::OpId;
    use meridian_client::proto::kv::v1 as wire;

    use super::*;
    use crate::exit::Failure;
    use meridian_client::Error;

    fn sample_sibling(value: &'static [u8]) -> Sibling {
        Sibling {
            value: Bytes::from_static(value),
            deleted: false,
            dot: "us-east.3:42".to_owned(),
            dots: Vec::new(),
            zone: "us-east".to_owned(),
            written_at_ms: 1_795_341_600_123,
            age: Duration::from_millis(12),
            op_id: Some(OpId {
                stamp_ms: 7,
                id: 255,
            }),
            held_by: Vec::new(),
        }
    }

    fn sample_entry(siblings: Vec<Sibling>) -> Entry {
        let versions = Versions {
            key: Bytes::from_static(b"k"),
            found: true,
            siblings,
            context: Bytes::from_static(&[1, 2]).into(),
            level: ReadLevel::Eventual,
            served_by: ServedBy {
                zone: "us-east".to_owned(),
                node: "n1".to_owned(),
            },
            staleness: Some(Duration::ZERO),
            zones: Vec::new(),
            mirror: None,
            mirrors: Vec::new(),
            session: SessionToken::default(),
        };
        versions.into()
    }

    #[test]
    fn get_output_has_the_stable_format() {
        let expected = json!({
            "key": "k", "found": true,
            "siblings": [{
                "value": "1", "dot": "us-east.3:42", "zone": "us-east",
                "written_at": "2026-11-22T10:00:00.123Z", "age_ms": 12,
                "op_id": "7-000000000000000000000000000000ff",
            }],
            "context": "AQI", "level": "eventual",
            "served_by": {"zone": "us-east", "node": "n1"},
            "staleness_ms": 0, "session": "",
        });
        assert_eq!(
            versions(&sample_entry(vec![sample_sibling(b"1")])),
            expected
        );
    }

    #[test]
    fn binary_data_is_encoded_as_base64() {
        let mut read = sample_entry(vec![sample_sibling(&[0xff, 0])]);
        read.versions.key = Bytes::from_static(&[0xfe]);
        let object = entry(&read);
        assert_eq!(object["key_base64"], "/g==");
        assert_eq!(object["siblings"][0]["value_base64"], "/wA=");
        assert!(object.get("key").is_none());
        assert!(object["siblings"][0].get("value").is_none());
    }

    #[test]
    fn deleted_sibling_has_no_value() {
        let deleted = Sibling {
            deleted: true,
            ..sample_sibling(b"")
        };
        let object = sibling(&deleted, None);
        assert_eq!(object["deleted"], true);
        assert!(object.get("value").is_none());
    }

    #[test]
    fn receipt_has_the_stable_format() {
        let object = written(&Written {
            key: Bytes::from_static(b"k"),
            receipt: Receipt {
                dot: "us-east.3:43".to_owned(),
                mode: "async".to_owned(),
                level: WriteLevel::Zone,
                zones: vec!["us-east".to_owned()],
                degraded: false,
                epoch: 2,
                op_id: None,
            },
            context: Bytes::from_static(&[1, 2]).into(),
            session: SessionToken::default(),
        });
        let expected = json!({
            "key": "k",
            "receipt": {
                "dot": "us-east.3:43", "mode": "async", "level": "zone", "zones": ["us-east"],
                "degraded": false, "epoch": 2, "op_id": null,
            },
            "context": "AQI", "session": "",
        });
        assert_eq!(object, expected);
    }

    #[test]
    fn error_has_the_stable_format() {
        let client_error = Error::from(wire::Error {
            reason: "NO_QUORUM".to_owned(),
            message: "no majority".to_owned(),
            effect: wire::Effect::None.into(),
            retryable: true,
            retry_after_ms: 200,
            ..wire::Error::default()
        });
        let expected = json!({"error": {
            "reason": "NO_QUORUM", "message": "no majority", "effect": "none", "retryable": true,
            "retry_after_ms": 200, "op_id": null, "metadata": {},
        }});
        assert_eq!(failure(&Failure::Client(client_error)), Some(expected));
    }

    #[test]
    fn time_beyond_year_9999_is_formatted_as_empty() {
        assert_eq!(time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time(u64::MAX), "");
    }
}
