//! `kv digest`: fetches a hash of each keyspace's data from each zone and compares the hashes.
//!
//! Invariant: the output states that all zones hold the same data only if every zone that stores
//! the keyspace was compared. Zones that were not compared are listed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use meridian_client::NodeAdmin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use super::zone_query::{self, POLL_INTERVAL, ZoneQueryError, ZoneQueryResult};
use crate::app::App;
use crate::args::ReplicationWaitArgs;
use crate::exit::CommandResult;
use crate::{human_format, json};

pub(crate) async fn run(app: &mut App<'_>, args: ReplicationWaitArgs) -> CommandResult {
    let admin = app.client().await?.admin();
    let keyspace = app.settings.keyspace.clone().unwrap_or_default();
    let deadline = Instant::now() + args.wait.unwrap_or_default();
    let call = |node: NodeAdmin, keyspace: String| async move {
        let request = wire::DigestRequest {
            keyspace: keyspace.clone(),
        };
        let rows = node.digest(request).await?.rows;
        // A zone returns no rows if it has just been removed from the keyspace, or has not yet
        // learned that it was added.
        let stores_keyspace = !rows.is_empty();
        stores_keyspace
            .then_some(rows)
            .ok_or_else(|| zone_query::keyspace_not_found(&keyspace))
    };
    loop {
        let reports = zone_query::query_zones(&admin, &keyspace, call).await;
        let comparison = DigestComparison::from_reports(&reports);
        let equal = comparison.missing.is_empty() && comparison.differing().is_empty();
        if equal || Instant::now() >= deadline {
            show(app, &reports, &comparison)?;
            let errors: Vec<ZoneQueryError<'_>> =
                reports.iter().filter_map(ZoneQueryResult::error).collect();
            return zone_query::finish(app, &errors, equal);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The digests that the zones returned, and the zones that returned none, by keyspace.
#[derive(Debug, Default)]
struct DigestComparison<'a> {
    /// For each keyspace, the digests of the zones that responded.
    digests: BTreeMap<&'a str, Vec<&'a str>>,
    /// For each keyspace, the zones that store it but returned no digest.
    missing: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> DigestComparison<'a> {
    fn from_reports(reports: &'a [ZoneQueryResult<wire::DigestRow>]) -> Self {
        let mut comparison = Self::default();
        for reports in reports {
            let row = reports.rows.as_ref().ok().and_then(|rows| rows.first());
            if let Some(row) = row {
                let digests = comparison.digests.entry(&reports.keyspace).or_default();
                digests.push(&row.digest);
            } else {
                let missing = comparison.missing.entry(&reports.keyspace).or_default();
                missing.insert(&reports.zone);
            }
        }
        comparison
    }

    /// Returns whether all digests of `keyspace` are equal, or `None` if there are fewer than two.
    fn is_same(&self, keyspace: &str) -> Option<bool> {
        let digests = self.digests.get(keyspace)?;
        let (first, others) = digests.split_first()?;
        (!others.is_empty()).then(|| others.iter().all(|other| other == first))
    }

    fn keyspaces_with_result(&self, expected: Option<bool>) -> Vec<&'a str> {
        let all = self.digests.keys().copied();
        all.filter(|keyspace| self.is_same(keyspace) == expected)
            .collect()
    }

    fn differing(&self) -> Vec<&'a str> {
        self.keyspaces_with_result(Some(false))
    }

    /// Returns the result of the comparison as text, one finding per line.
    fn verdict(&self) -> Vec<String> {
        let (same, different) = (self.keyspaces_with_result(Some(true)), self.differing());
        let mut lines = Vec::new();
        if !different.is_empty() {
            lines.push(format!(
                "the zones hold different data in these keyspaces: {}",
                different.join(", ")
            ));
        } else if !same.is_empty() && self.missing.is_empty() {
            lines.push("all zones hold the same data".to_owned());
        } else if !same.is_empty() {
            lines.push("the zones that were compared hold the same data".to_owned());
        }
        let single_zone = self.keyspaces_with_result(None);
        let single_zone: Vec<_> = single_zone
            .into_iter()
            .filter(|keyspace| !self.missing.contains_key(keyspace))
            .collect();
        if !single_zone.is_empty() {
            lines.push(format!(
                "keyspaces that are stored in only one zone and were not compared: {}",
                single_zone.join(", ")
            ));
        }
        for (zone, keyspaces) in self.missing_by_zone() {
            lines.push(format!(
                "zone {zone} was not compared for these keyspaces, because it returned no hash of their data: {}",
                keyspaces.join(", ")
            ));
        }
        lines
    }

    fn missing_by_zone(&self) -> BTreeMap<&'a str, Vec<&'a str>> {
        let mut by_zone: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (keyspace, zones) in &self.missing {
            for zone in zones {
                by_zone.entry(zone).or_default().push(keyspace);
            }
        }
        by_zone
    }
}

fn show(
    app: &mut App<'_>,
    reports: &[ZoneQueryResult<wire::DigestRow>],
    comparison: &DigestComparison<'_>,
) -> std::io::Result<()> {
    let rows = reports.iter().flat_map(|reports| &reports.rows).flatten();
    if app.out.json {
        for row in rows {
            app.out.object(&as_json(row, comparison))?;
        }
        return Ok(());
    }
    let cells = rows.map(|row| {
        [
            row.zone.clone(),
            row.keyspace.clone(),
            row.keys.to_string(),
            row.conflicts.to_string(),
            row.digest.clone(),
        ]
    });
    let header = ["zone", "keyspace", "keys", "conflicts", "digest"];
    let table = human_format::table(header, &cells.collect::<Vec<_>>());
    app.out.line(&table)?;
    for line in comparison.verdict() {
        app.out.hint(&line);
    }
    Ok(())
}

/// Returns a row as JSON, with the comparison result for its keyspace: whether the responding zones
/// hold the same data, and which zones were not compared.
fn as_json(row: &wire::DigestRow, comparison: &DigestComparison<'_>) -> Value {
    let mut object = json::digest(row);
    let missing = comparison.missing.get(row.keyspace.as_str());
    if let Some(object) = object.as_object_mut() {
        let same = json!(comparison.is_same(&row.keyspace));
        object.insert("same".to_owned(), same);
        let missing = json!(missing.cloned().unwrap_or_default());
        object.insert("not_compared".to_owned(), missing);
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the text that `kv digest` prints as the result of comparing `reports`. Each report
    /// has a zone, a keyspace and, if the zone responded, a digest.
    fn verdict(reports: &[(&str, &str, Option<&str>)]) -> Vec<String> {
        let row = |(zone, keyspace, digest): &(&str, &str, Option<&str>)| {
            let row = |digest: &str| wire::DigestRow {
                digest: digest.to_owned(),
                ..wire::DigestRow::default()
            };
            ZoneQueryResult::for_test(zone, keyspace, digest.map(|digest| vec![row(digest)]))
        };
        let reports: Vec<_> = reports.iter().map(row).collect();
        DigestComparison::from_reports(&reports).verdict()
    }

    #[test]
    fn zones_match_if_all_return_the_same_digest() {
        let (one, two) = (Some("1"), Some("2"));
        let all = [
            ("a", "k", one),
            ("b", "k", one),
            ("a", "l", two),
            ("b", "l", two),
        ];
        assert_eq!(verdict(&all), ["all zones hold the same data"]);
        let different = [
            ("a", "k", one),
            ("b", "k", two),
            ("a", "l", two),
            ("b", "l", two),
        ];
        assert_eq!(
            verdict(&different),
            ["the zones hold different data in these keyspaces: k"]
        );
    }

    #[test]
    fn zone_without_a_digest_is_listed_as_not_compared() {
        let one = Some("1");
        let reports = [("a", "k", one), ("b", "k", one), ("c", "k", None)];
        let expected = [
            "the zones that were compared hold the same data",
            "zone c was not compared for these keyspaces, because it returned no hash of their data: k",
        ];
        assert_eq!(verdict(&reports), expected);
        let left = [("a", "k", one), ("b", "k", None), ("b", "l", None)];
        assert_eq!(
            verdict(&left),
            [
                "zone b was not compared for these keyspaces, because it returned no hash of their data: k, l"
            ]
        );
    }

    #[test]
    fn single_zone_keyspace_is_not_reported_as_different() {
        let reports = [
            ("a", "k", Some("1")),
            ("b", "k", Some("1")),
            ("a", "own", Some("2")),
        ];
        let expected = [
            "all zones hold the same data",
            "keyspaces that are stored in only one zone and were not compared: own",
        ];
        assert_eq!(verdict(&reports), expected);
    }
}
