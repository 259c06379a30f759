//! The stores whose exports people have, by the fields of their records.

use crate::args::InBase64;

/// Who wrote a record of JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// `kv export`, or anybody.
    Plain,
    /// `kv export` of a map. Of JSON alone: in a table `fields` is a name like any other.
    Map,
    /// `kv watch --json`.
    Watch,
    /// `etcdctl get -w json`.
    Etcd,
    /// `consul kv export`, and the answers of its HTTP interface.
    Consul,
    /// Tools that write the keys of Redis as JSON name the `type` of each.
    Redis,
}

/// What a field says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Key,
    KeyBase64,
    Value,
    ValueBase64,
    /// Whether the value is in base64.
    IsBase64,
    Sibling,
    Siblings,
    ExpiresAt,
    ExpiresAtMs,
    Ttl,
    TtlMs,
    Deleted,
    /// Of a value of Redis.
    Type,
    /// Nothing as long as it is 0.
    Zero,
    /// Nothing about key or value.
    Nothing,
}

/// Fields of `kv export`, and others whose names leave no doubt; in small letters, without `_`.
const FIELDS: [(&str, Role); 23] = [
    ("key", Role::Key),
    ("keybase64", Role::KeyBase64),
    ("value", Role::Value),
    ("valuebase64", Role::ValueBase64),
    ("base64", Role::IsBase64),
    ("sibling", Role::Sibling),
    ("siblings", Role::Siblings),
    ("expiresat", Role::ExpiresAt),
    ("expiresatms", Role::ExpiresAtMs),
    ("expires", Role::ExpiresAt),
    ("expireat", Role::ExpiresAt),
    ("expiration", Role::ExpiresAt),
    ("expiry", Role::ExpiresAt),
    ("ttl", Role::Ttl),
    ("pttl", Role::TtlMs),
    ("ttlms", Role::TtlMs),
    ("deleted", Role::Deleted),
    ("isdeleted", Role::Deleted),
    ("deletedat", Role::Deleted),
    ("tombstone", Role::Deleted),
    ("istombstone", Role::Deleted),
    ("removed", Role::Deleted),
    ("expired", Role::Deleted),
];

/// What a field says to everybody.
pub(super) fn usual(name: &str) -> Option<Role> {
    let mut plain = name.trim().to_ascii_lowercase();
    plain.retain(|letter| !"_- ".contains(letter));
    let known = FIELDS.iter().find(|(name, _)| *name == plain);
    known.map(|(_, role)| *role)
}

impl Dialect {
    /// By the names of a record's fields.
    pub(super) fn of<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Self {
        let has = |wanted: &str| names.clone().any(|name| name == wanted);
        let only = |wanted: &[&str]| names.clone().all(|name| wanted.contains(&name));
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

    /// The same of an object.
    pub(super) fn of_object<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Self {
        let has = |wanted: [&str; 2]| names.clone().any(|name| wanted.contains(&name));
        let is_map = has(["key", "key_base64"]) && has(["fields", "fields_base64"]);
        if is_map
            && !names
                .clone()
                .any(|name| matches!(usual(name), Some(Role::Value | Role::ValueBase64)))
        {
            return Self::Map;
        }
        Self::of(names)
    }

    /// What a field says that only this store has.
    pub(super) fn own(self, name: &str) -> Option<Role> {
        Some(match (self, name) {
            (Self::Etcd, "create_revision" | "mod_revision" | "version") => Role::Nothing,
            // Around the records: `more` says that the answer is a part.
            (Self::Etcd, "header" | "count") => Role::Nothing,
            (Self::Etcd, "lease" | "more") => Role::Zero,
            (Self::Consul, "flags" | "Flags") => Role::Zero,
            (
                Self::Consul,
                "LockIndex" | "CreateIndex" | "ModifyIndex" | "Session" | "namespace" | "partition"
                | "Namespace" | "Partition",
            ) => Role::Nothing,
            (Self::Map, "fields") => Role::Value,
            (Self::Map, "fields_base64") => Role::ValueBase64,
            (Self::Redis, "type") => Role::Type,
            (
                Self::Redis,
                "db" | "size" | "event" | "time" | "mem" | "memoryUsage" | "encoding",
            ) => Role::Nothing,
            (Self::Watch, "dot" | "zone" | "written_at" | "transaction" | "revision") => {
                Role::Nothing
            }
            _ => return None,
        })
    }

    pub(super) const fn base64(self) -> InBase64 {
        match self {
            Self::Etcd => InBase64::Both,
            Self::Consul => InBase64::Value,
            Self::Plain | Self::Map | Self::Watch | Self::Redis => InBase64::None,
        }
    }

    /// Leaves out values that are empty.
    pub(super) const fn omits_empty(self) -> bool {
        matches!(self, Self::Etcd | Self::Consul)
    }
}

/// What Redis calls its values.
pub(super) static TEXTS: [&str; 3] = ["string", "json", "ReJSON-RL"];
pub(super) static OTHERS: [&str; 7] =
    ["hash", "list", "set", "zset", "sortedset", "stream", "none"];

#[cfg(test)]
mod tests {
    use super::*;

    fn of(names: &[&str]) -> Dialect {
        Dialect::of(names.iter().copied())
    }

    #[test]
    fn a_store_is_known_by_fields_that_only_it_has() {
        let etcd = ["key", "create_revision", "mod_revision", "version", "value"];
        assert_eq!(of(&etcd), Dialect::Etcd);
        assert_eq!(of(&["key", "flags", "value"]), Dialect::Consul);
        assert_eq!(
            of(&["Key", "Flags", "Value", "CreateIndex"]),
            Dialect::Consul
        );
        assert_eq!(of(&["key", "type", "value", "ttl"]), Dialect::Redis);
        assert_eq!(of(&["key", "value"]), Dialect::Plain);
        assert_eq!(of(&["key", "value", "flags", "note"]), Dialect::Plain);
    }

    #[test]
    fn names_are_known_however_they_are_spelt() {
        for name in ["expires_at", "expiresAt", "Expires At", "EXPIRES-AT"] {
            assert_eq!(usual(name), Some(Role::ExpiresAt), "{name}");
        }
        assert_eq!(usual("keys"), None);
    }
}
