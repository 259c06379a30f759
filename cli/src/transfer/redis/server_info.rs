//! The facts about a Redis that an import takes from its `INFO` reply.

use std::collections::BTreeMap;

use crate::human_format;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServerInfo {
    /// Identifies the process. A `SCAN` cursor is valid only in the process that returned it.
    pub(super) run_id: Option<String>,
    /// The number of keys in each database that has any.
    pub(super) databases: BTreeMap<i64, u64>,
    /// Whether any hash has a field with a TTL of its own.
    pub(super) has_field_ttls: bool,
    pub(super) is_cluster_node: bool,
    /// Whether this is a replica that is not connected to its primary.
    is_stale_replica: bool,
}

impl ServerInfo {
    pub(super) fn parse(text: &str) -> Self {
        let mut info = Self::default();
        for (name, value) in text.lines().filter_map(|line| line.trim().split_once(':')) {
            let number = |wanted: &str| {
                value
                    .split(',')
                    .find_map(|pair| pair.strip_prefix(wanted)?.parse::<u64>().ok())
            };
            if let Some(database) = name
                .strip_prefix("db")
                .and_then(|digits| digits.parse().ok())
            {
                info.databases.extend(
                    number("keys=")
                        .filter(|keys| *keys > 0)
                        .map(|keys| (database, keys)),
                );
                info.has_field_ttls |=
                    number("subexpiry=").max(number("keys_with_volatile_items=")) > Some(0);
            }
            match (name, value) {
                ("run_id", _) => info.run_id = Some(value.to_owned()),
                ("cluster_enabled", "1") => info.is_cluster_node = true,
                ("master_link_status", "down") => info.is_stale_replica = true,
                _ => {}
            }
        }
        info
    }

    /// Lists the databases other than `database` that have keys, or returns `None` if there are none.
    pub(super) fn other_databases(&self, database: i64) -> Option<String> {
        let others = self
            .databases
            .iter()
            .filter(|(number, _)| **number != database);
        let others: Vec<_> = others
            .map(|(number, keys)| format!("{number} ({})", human_format::keys(*keys)))
            .collect();
        (!others.is_empty()).then(|| others.join(", "))
    }

    /// Returns a note about the data that an import of `database` does not cover, if there is any.
    pub(super) fn scope_note(&self, database: i64) -> Option<String> {
        if self.is_stale_replica {
            Some("warning: this Redis is a replica that is not connected to its primary, so its data may be out of date".to_owned())
        } else if self.is_cluster_node {
            Some("note: this Redis is one node of a cluster, and has only some of its keys; run the command for each primary".to_owned())
        } else {
            let others = self.other_databases(database)?;
            Some(format!(
                "note: only database {database} is read; run the command again for each other database that you need: {others}"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_databases_and_field_ttls_are_detected() {
        let info = ServerInfo::parse(
            "# Server\r\nrun_id:ab\r\ndb0:keys=5,expires=1,subexpiry=1\r\ndb12:keys=1,expires=0\r\n",
        );
        assert_eq!(
            (info.run_id.as_deref(), info.has_field_ttls),
            (Some("ab"), true)
        );
        assert_eq!(info.other_databases(0).as_deref(), Some("12 (1 key)"));
        assert!(
            ServerInfo::parse("cluster_enabled:1")
                .scope_note(0)
                .unwrap()
                .contains("each primary")
        );
    }

    #[test]
    fn unknown_and_malformed_lines_are_ignored() {
        assert_eq!(
            ServerInfo::parse("dbx:keys=1\ndb0:keys=many\nnothing"),
            ServerInfo::default()
        );
    }
}
