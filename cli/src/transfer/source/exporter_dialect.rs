//! Recognizes which program wrote an import file (etcd, Consul, a Redis dump tool or `kv` itself)
//! by its field names, and determines the meaning of each known field.

use meridian_client::collections::CollectionType;

use crate::args::Base64Fields;
use crate::json::COLLECTION_NAMES;

/// The program that wrote a record of an import file, which determines what the record's fields
/// mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExporterDialect {
    /// The record was written by `kv export`, or by an unrecognized program.
    Plain,
    /// The record is a map value written by `kv export`, which has `fields` instead of `value`.
    /// Recognized only in JSON: in CSV or TSV, `fields` is an ordinary column name.
    Map,
    /// The record is a set, a sorted set or a list written by `kv export`. Recognized only in JSON.
    Collection(CollectionType),
    /// The record is a change that `kv watch --json` printed.
    Watch,
    /// The record was written by `etcdctl get -w json`.
    Etcd,
    /// The record was written by `consul kv export`, or is part of a response of Consul's HTTP API.
    Consul,
    /// The record was written by a tool that dumps Redis keys as JSON. Such tools write the `type`
    /// of each key.
    Redis,
}

/// The meaning of a field in a record.
///
/// The variant names are part of the `Debug` form of `DetectedFormat`, which is stored in resume
/// files that must keep working across releases. Do not rename them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldRole {
    Key,
    KeyBase64,
    Value,
    ValueBase64,
    /// A flag that specifies whether the value is in base64.
    IsBase64,
    Sibling,
    Siblings,
    /// The number of a record among those of one large map.
    Part,
    /// The index of the first element in a part of a large list.
    Index,
    ExpiresAt,
    ExpiresAtMs,
    Ttl,
    TtlMs,
    Deleted,
    /// The Redis data type of the value.
    Type,
    /// A field with metadata that cannot be imported, such as an etcd lease or Consul flags. It is
    /// ignored if it is 0, and is an error otherwise.
    Zero,
    /// A field that is irrelevant to the key and the value, and is ignored.
    Nothing,
}

impl FieldRole {
    pub(super) const fn is_ttl(self) -> bool {
        matches!(self, Self::Ttl | Self::TtlMs)
    }

    pub(super) const fn is_expiry(self) -> bool {
        self.is_ttl() || matches!(self, Self::ExpiresAt | Self::ExpiresAtMs)
    }
}

/// The meanings of the fields that `kv export` writes, and of other unambiguous field names. The
/// names are in lower case, without `_`.
const COMMON_FIELDS: [(&str, FieldRole); 23] = [
    ("key", FieldRole::Key),
    ("keybase64", FieldRole::KeyBase64),
    ("value", FieldRole::Value),
    ("valuebase64", FieldRole::ValueBase64),
    ("base64", FieldRole::IsBase64),
    ("sibling", FieldRole::Sibling),
    ("siblings", FieldRole::Siblings),
    ("expiresat", FieldRole::ExpiresAt),
    ("expiresatms", FieldRole::ExpiresAtMs),
    ("expires", FieldRole::ExpiresAt),
    ("expireat", FieldRole::ExpiresAt),
    ("expiration", FieldRole::ExpiresAt),
    ("expiry", FieldRole::ExpiresAt),
    ("ttl", FieldRole::Ttl),
    ("pttl", FieldRole::TtlMs),
    ("ttlms", FieldRole::TtlMs),
    ("deleted", FieldRole::Deleted),
    ("isdeleted", FieldRole::Deleted),
    ("deletedat", FieldRole::Deleted),
    ("tombstone", FieldRole::Deleted),
    ("istombstone", FieldRole::Deleted),
    ("removed", FieldRole::Deleted),
    ("expired", FieldRole::Deleted),
];

/// Returns the meaning that a field with this name has whichever program wrote the file. Ignores
/// case, `_`, `-` and spaces.
pub(super) fn common_role(name: &str) -> Option<FieldRole> {
    let letters = name
        .trim()
        .bytes()
        .filter(|byte| !matches!(byte, b'_' | b'-' | b' '));
    let normalized = letters.map(|byte| byte.to_ascii_lowercase());
    let known = COMMON_FIELDS
        .iter()
        .find(|(name, _)| name.bytes().eq(normalized.clone()));
    known.map(|(_, role)| *role)
}

impl ExporterDialect {
    /// Detects which program wrote a record from the names of its fields.
    pub(super) fn detect<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Self {
        let has = |expected: &str| names.clone().any(|name| name == expected);
        let only = |expected: &[&str]| names.clone().all(|name| expected.contains(&name));
        if has("create_revision") && has("mod_revision") {
            Self::Etcd
        } else if has("CreateIndex") && has("Flags")
            || has("flags") && only(&["key", "flags", "value", "namespace", "partition"])
        {
            Self::Consul
        } else if has("type") {
            Self::Redis
        } else if has("dot") && has("revision") {
            Self::Watch
        } else {
            Self::Plain
        }
    }

    /// Detects which program wrote a JSON object. Unlike `detect`, also recognizes the map values
    /// that `kv export` writes.
    pub(super) fn detect_object<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Self {
        let has = |expected: [&str; 2]| names.clone().any(|name| expected.contains(&name));
        let has_value = names.clone().any(|name| {
            matches!(
                common_role(name),
                Some(FieldRole::Value | FieldRole::ValueBase64)
            )
        });
        let collection = COLLECTION_NAMES
            .into_iter()
            .find(|(name, _)| has([name, name]));
        if has_value || !has(["key", "key_base64"]) {
            Self::detect(names)
        } else if has(["fields", "fields_base64"]) {
            Self::Map
        } else {
            collection.map_or_else(
                || Self::detect(names),
                |(_, collection)| Self::Collection(collection),
            )
        }
    }

    /// Returns the meaning of a field that only this exporting program writes, or `None` if `name`
    /// is not such a field.
    pub(super) fn specific_role(self, name: &str) -> Option<FieldRole> {
        Some(match (self, name) {
            (Self::Etcd, "create_revision" | "mod_revision" | "version") => FieldRole::Nothing,
            // Top-level fields of an etcd response. `more` indicates that the response is
            // incomplete.
            (Self::Etcd, "header" | "count") => FieldRole::Nothing,
            (Self::Etcd, "lease" | "more") => FieldRole::Zero,
            (Self::Consul, "flags" | "Flags") => FieldRole::Zero,
            (
                Self::Consul,
                "LockIndex" | "CreateIndex" | "ModifyIndex" | "Session" | "namespace" | "partition"
                | "Namespace" | "Partition",
            ) => FieldRole::Nothing,
            (Self::Map, "fields") => FieldRole::Value,
            (Self::Map | Self::Collection(_), "part") => FieldRole::Part,
            (Self::Collection(CollectionType::List), "index") => FieldRole::Index,
            (Self::Collection(collection), _) if COLLECTION_NAMES.contains(&(name, collection)) => {
                FieldRole::Value
            }
            (Self::Map, "fields_base64") => FieldRole::ValueBase64,
            (Self::Redis, "type") => FieldRole::Type,
            (Self::Redis, "hash" | "values" | "members" | "entries") => FieldRole::Value,
            (
                Self::Redis,
                "db" | "size" | "event" | "time" | "mem" | "memoryUsage" | "encoding",
            ) => FieldRole::Nothing,
            (Self::Watch, "dot" | "zone" | "written_at" | "transaction" | "revision") => {
                FieldRole::Nothing
            }
            _ => return None,
        })
    }

    pub(super) const fn base64_fields(self) -> Base64Fields {
        match self {
            Self::Etcd => Base64Fields::Both,
            Self::Consul => Base64Fields::Value,
            Self::Plain | Self::Map | Self::Collection(_) | Self::Watch | Self::Redis => {
                Base64Fields::None
            }
        }
    }

    /// Returns whether this exporting program omits the value field when the value is empty.
    pub(super) const fn omits_empty(self) -> bool {
        matches!(self, Self::Etcd | Self::Consul)
    }
}

/// The Redis data types whose values are imported as strings. `REDIS_OTHER_TYPES` lists the
/// remaining types.
pub(super) static REDIS_STRING_TYPES: [&str; 3] = ["string", "json", "ReJSON-RL"];
static REDIS_OTHER_TYPES: [&str; 7] =
    ["hash", "list", "set", "zset", "sortedset", "stream", "none"];

/// Returns the usual spelling of a Redis data type, whose name may be in any case.
pub(super) fn redis_type(name: &str) -> Option<&'static str> {
    let mut types = REDIS_STRING_TYPES.into_iter().chain(REDIS_OTHER_TYPES);
    types.find(|known| known.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(names: &[&str]) -> ExporterDialect {
        ExporterDialect::detect(names.iter().copied())
    }

    #[test]
    fn dialect_is_detected_from_its_specific_fields() {
        let etcd = ["key", "create_revision", "mod_revision", "version", "value"];
        assert_eq!(detect(&etcd), ExporterDialect::Etcd);
        assert_eq!(detect(&["key", "flags", "value"]), ExporterDialect::Consul);
        assert_eq!(
            detect(&["Key", "Flags", "Value", "CreateIndex"]),
            ExporterDialect::Consul
        );
        assert_eq!(
            detect(&["key", "type", "value", "ttl"]),
            ExporterDialect::Redis
        );
        assert_eq!(detect(&["key", "value"]), ExporterDialect::Plain);
        assert_eq!(
            detect(&["key", "value", "flags", "note"]),
            ExporterDialect::Plain
        );
    }

    #[test]
    fn field_names_match_regardless_of_case_and_separators() {
        for name in ["expires_at", "expiresAt", "Expires At", "EXPIRES-AT"] {
            assert_eq!(common_role(name), Some(FieldRole::ExpiresAt), "{name}");
        }
        assert_eq!(common_role("keys"), None);
    }
}
