//! The facts about a Redis that an import takes from its `INFO` reply.

use std::collections::BTreeMap;
use std::io;

use super::connection::RedisConnection;
use crate::human_format;

const STALE_REPLICA: &str =
    "this Redis is a replica that is not connected to its primary, so its data may be out of date";
const CLUSTER_NODE: &str =
    "this Redis is one node of a cluster, and may have only some of its keys";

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
    pub(super) fn fetch(connection: &mut RedisConnection) -> io::Result<Self> {
        let text = connection.query(redis::cmd("INFO"))?.parse::<String>();
        let text = text.map_err(|error| {
            io::Error::other(format!("the import needs the command INFO: {error}"))
        })?;
        Ok(Self::parse(&text))
    }

    /// Returns why a comparison with this Redis does not show that the copy is complete, and the way out.
    pub(super) fn verification_gap(&self, accepts_one_node: bool) -> Option<String> {
        if self.is_stale_replica {
            return Some(format!(
                "{STALE_REPLICA}; verify against the primary, or wait until the replica has reconnected"
            ));
        }
        (self.is_cluster_node && !accepts_one_node).then(|| {
            format!("{CLUSTER_NODE}; verify each primary, and add --this-node-only to each command")
        })
    }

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

    /// Returns the warnings about the data that an import of `database` does not cover.
    pub(super) fn scope_warnings(&self, database: i64) -> Vec<String> {
        let stale = self
            .is_stale_replica
            .then(|| format!("warning: {STALE_REPLICA}"));
        let partial = self
            .is_cluster_node
            .then(|| format!("note: {CLUSTER_NODE}; run the command for each primary"));
        let others = self.other_databases(database).map(|others| {
            format!("note: only database {database} is read; run the command again for each other database that you need: {others}")
        });
        [stale, partial, others].into_iter().flatten().collect()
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
            ServerInfo::parse("cluster_enabled:1").scope_warnings(0)[0].contains("each primary")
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
