//! `kv cluster torn`: lists the transactions that the loss of a zone has left incomplete. `kv zone retire`
//! prints the same report.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, NodeAdmin};
use serde_json::{Map, Value, json};

use crate::app::App;
use crate::commands::control;
use crate::exit::{self, CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

/// The report on one keyspace.
pub(super) struct KeyspaceReport {
    name: String,
    torn: wire::TornResponse,
}

pub(in crate::commands) async fn run(app: &mut App<'_>, name: Option<String>) -> CommandResult {
    let admin = app.client().await?.admin();
    let reports = fetch(&admin, name).await?;

    for report in &reports {
        if app.out.json {
            app.out.object(&report.to_json())?;
        } else {
            app.out.line(&report.to_text())?;
        }
    }

    if reports
        .iter()
        .any(|report| !report.torn.transactions.is_empty())
    {
        Ok(CommandStatus::Conflict)
    } else if reports.iter().all(KeyspaceReport::is_complete) {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::Reported(exit::UNAVAILABLE))
    }
}

/// Returns the report on the keyspace `name`, or on every keyspace.
pub(super) async fn fetch(
    admin: &Admin,
    name: Option<String>,
) -> Result<Vec<KeyspaceReport>, Failure> {
    let names = if let Some(name) = name {
        vec![name]
    } else {
        let list =
            |node: NodeAdmin| async move { node.keyspace_list(wire::KeyspaceListRequest {}).await };
        let keyspaces = control::read(admin, list).await?.keyspaces;
        keyspaces
            .into_iter()
            .map(|keyspace| keyspace.name)
            .collect()
    };

    let mut reports = Vec::new();
    for name in names {
        let torn = control::read(admin, |node| {
            let keyspace = name.clone();
            async move { node.torn_transactions(wire::TornRequest { keyspace }).await }
        });
        let torn = Box::pin(torn).await?;
        reports.push(KeyspaceReport { name, torn });
    }
    Ok(reports)
}

impl KeyspaceReport {
    const fn is_complete(&self) -> bool {
        self.torn.omissions.is_empty()
    }

    /// Returns whether the keyspace has had a loss, or may have.
    pub(super) const fn is_affected(&self) -> bool {
        !self.torn.lost_zones.is_empty() || !self.is_complete()
    }

    /// Returns the first line of the report.
    pub(super) fn headline(&self) -> String {
        let (name, torn) = (&self.name, &self.torn);
        if !self.is_affected() {
            return format!("{name}: no loss of async writes is recorded");
        }

        let certain = torn
            .transactions
            .iter()
            .filter(|found| found.certain)
            .count();
        let count = human_format::pluralize(certain, "torn transaction", "torn transactions");
        let possible = match torn.transactions.len() - certain {
            0 => String::new(),
            possible => format!(", and {possible} that may be torn"),
        };
        let zones = match torn.lost_zones.join(", ") {
            zones if zones.is_empty() => zones,
            zones => format!(" after the loss in {zones}"),
        };
        let verdict = if self.is_complete() {
            "complete"
        } else {
            "INCOMPLETE"
        };
        format!("{name}: {count}{possible}{zones}. The list is {verdict}")
    }

    fn to_text(&self) -> String {
        let omissions = self
            .torn
            .omissions
            .iter()
            .map(|omission| match omission.since_ms {
                0 => format!("  {}", omission.message),
                since_ms => format!(
                    "  {}: they start at {}",
                    omission.message,
                    json::time(since_ms)
                ),
            });
        let transactions = self.torn.transactions.iter().map(|found| {
            let keys: Vec<String> = found
                .surviving_keys
                .iter()
                .map(|key| human_format::escaped(key))
                .collect();
            format!(
                "  {}  {} of {} shards{}: {}",
                json::time(found.at_ms),
                found.surviving_shards,
                found.shards,
                if found.certain { "" } else { " (uncertain)" },
                keys.join("  ")
            )
        });

        let lines = std::iter::once(self.headline())
            .chain(omissions)
            .chain(transactions);
        lines.collect::<Vec<_>>().join("\n")
    }

    pub(super) fn to_json(&self) -> Value {
        let key = |key: &bytes::Bytes| {
            let mut object = Map::new();
            json::set_bytes(&mut object, "key", key);
            object
        };
        let transactions = self.torn.transactions.iter().map(|found| {
            let id = found
                .id
                .iter()
                .fold(0_u128, |id, byte| id << 8 | u128::from(*byte));
            json!({
                "id": format!("{id:032x}"),
                "at": json::time(found.at_ms),
                "shards": found.shards,
                "surviving_shards": found.surviving_shards,
                "surviving_keys": found.surviving_keys.iter().map(key).collect::<Vec<_>>(),
                "certain": found.certain,
            })
        });
        let omissions = self.torn.omissions.iter().map(|omission| {
            let since = (omission.since_ms > 0).then(|| json::time(omission.since_ms));
            json!({"reason": omission.reason, "message": omission.message, "since": since})
        });

        json!({
            "keyspace": self.name,
            "lost_zones": self.torn.lost_zones,
            "complete": self.is_complete(),
            "omissions": omissions.collect::<Vec<_>>(),
            "transactions": transactions.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_report_says_so_and_escapes_its_keys() {
        let torn = wire::TornResponse {
            lost_zones: vec!["a".to_owned()],
            transactions: vec![wire::TornTransaction {
                surviving_keys: vec!["two\nlines".into()],
                ..Default::default()
            }],
            omissions: vec![wire::TornOmission {
                message: "zone b is down".to_owned(),
                ..Default::default()
            }],
        };
        let report = KeyspaceReport {
            name: "orders".to_owned(),
            torn,
        };

        let text = report.to_text();
        assert!(
            text.contains("INCOMPLETE\n  zone b is down") && text.ends_with(r"two\nlines"),
            "{text}"
        );
        assert_eq!(report.to_json()["complete"], false);
    }
}
