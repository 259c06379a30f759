//! `kv digest`: fetches a hash of each keyspace's data from each zone and compares the hashes.
//!
//! Invariant: the output states that all zones hold the same data only if every zone that stores
//! the keyspace was compared. Zones that were not compared are listed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use meridian_client::NodeAdmin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use super::measure::{self, POLL_INTERVAL, Told, Untold};
use crate::app::App;
use crate::args::WaitArgs;
use crate::exit::Outcome;
use crate::{human, json};

pub(crate) async fn digest(app: &mut App<'_>, args: WaitArgs) -> Outcome {
    let admin = app.client().await?.admin();
    let keyspace = app.settings.keyspace.clone().unwrap_or_default();
    let until = Instant::now() + args.wait.unwrap_or_default();
    let call = |node: NodeAdmin, keyspace: String| async move {
        let request = wire::DigestRequest {
            keyspace: keyspace.clone(),
        };
        let rows = node.digest(request).await?.rows;
        // A zone returns no rows if it has just been removed from the keyspace, or has not yet
        // learned that it was added.
        let has_part = !rows.is_empty();
        has_part
            .then_some(rows)
            .ok_or_else(|| measure::unknown(&keyspace))
    };
    loop {
        let told = measure::each(&admin, &keyspace, call).await;
        let compared = Compared::of(&told);
        let equal = compared.missing.is_empty() && compared.differing().is_empty();
        if equal || Instant::now() >= until {
            show(app, &told, &compared)?;
            let untold: Vec<Untold<'_>> = told.iter().filter_map(Told::untold).collect();
            let whole = compared.missing.is_empty();
            return measure::finish(app, &untold, whole && (equal || args.wait.is_none()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The digests that the zones returned, and the zones that returned none, by keyspace.
#[derive(Debug, Default)]
struct Compared<'a> {
    /// For each keyspace, the digests of the zones that responded.
    digests: BTreeMap<&'a str, Vec<&'a str>>,
    /// For each keyspace, the zones that store it but returned no digest.
    missing: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> Compared<'a> {
    fn of(told: &'a [Told<wire::DigestRow>]) -> Self {
        let mut all = Self::default();
        for told in told {
            let row = told.rows.as_ref().ok().and_then(|rows| rows.first());
            if let Some(row) = row {
                let digests = all.digests.entry(&told.keyspace).or_default();
                digests.push(&row.digest);
            } else {
                let missing = all.missing.entry(&told.keyspace).or_default();
                missing.insert(&told.zone);
            }
        }
        all
    }

    /// Returns whether all digests of `keyspace` are equal, or `None` if there are fewer than two.
    fn is_same(&self, keyspace: &str) -> Option<bool> {
        let digests = self.digests.get(keyspace)?;
        let (first, others) = digests.split_first()?;
        (!others.is_empty()).then(|| others.iter().all(|other| other == first))
    }

    fn where_same(&self, wanted: Option<bool>) -> Vec<&'a str> {
        let all = self.digests.keys().copied();
        all.filter(|keyspace| self.is_same(keyspace) == wanted)
            .collect()
    }

    fn differing(&self) -> Vec<&'a str> {
        self.where_same(Some(false))
    }

    /// Returns the result of the comparison as text, one finding per line.
    fn verdict(&self) -> Vec<String> {
        let (same, different) = (self.where_same(Some(true)), self.differing());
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
        let alone = self.where_same(None);
        let alone: Vec<_> = alone
            .into_iter()
            .filter(|keyspace| !self.missing.contains_key(keyspace))
            .collect();
        if !alone.is_empty() {
            lines.push(format!(
                "keyspaces that are stored in only one zone and were not compared: {}",
                alone.join(", ")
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
    told: &[Told<wire::DigestRow>],
    compared: &Compared<'_>,
) -> std::io::Result<()> {
    let rows = told.iter().flat_map(|told| &told.rows).flatten();
    if app.out.json {
        for row in rows {
            app.out.object(&as_json(row, compared))?;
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
    let head = ["zone", "keyspace", "keys", "conflicts", "digest"];
    let table = human::table(head, &cells.collect::<Vec<_>>());
    app.out.line(&table)?;
    for line in compared.verdict() {
        app.out.hint(&line);
    }
    Ok(())
}

/// Returns a row as JSON, with the comparison result for its keyspace: whether the responding zones
/// hold the same data, and which zones were not compared.
fn as_json(row: &wire::DigestRow, compared: &Compared<'_>) -> Value {
    let mut object = json::digest(row);
    let missing = compared.missing.get(row.keyspace.as_str());
    if let Some(object) = object.as_object_mut() {
        let same = json!(compared.is_same(&row.keyspace));
        object.insert("same".to_owned(), same);
        let missing = json!(missing.cloned().unwrap_or_default());
        object.insert("not_compared".to_owned(), missing);
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdict for the given reports. Each has a zone, a keyspace and, if the zone
    /// responded, a digest.
    fn verdict(told: &[(&str, &str, Option<&str>)]) -> Vec<String> {
        let row = |(zone, keyspace, digest): &(&str, &str, Option<&str>)| {
            let row = |digest: &str| wire::DigestRow {
                digest: digest.to_owned(),
                ..wire::DigestRow::default()
            };
            Told::of(zone, keyspace, digest.map(|digest| vec![row(digest)]))
        };
        let told: Vec<_> = told.iter().map(row).collect();
        Compared::of(&told).verdict()
    }

    #[test]
    fn zones_are_the_same_where_all_of_them_told_the_same() {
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
    fn a_zone_that_has_not_told_is_named_and_never_the_same() {
        let one = Some("1");
        let told = [("a", "k", one), ("b", "k", one), ("c", "k", None)];
        let said = [
            "the zones that were compared hold the same data",
            "zone c was not compared for these keyspaces, because it returned no hash of their data: k",
        ];
        assert_eq!(verdict(&told), said);
        let left = [("a", "k", one), ("b", "k", None), ("b", "l", None)];
        assert_eq!(
            verdict(&left),
            [
                "zone b was not compared for these keyspaces, because it returned no hash of their data: k, l"
            ]
        );
    }

    #[test]
    fn a_keyspace_that_one_zone_alone_has_differs_from_nothing() {
        let told = [
            ("a", "k", Some("1")),
            ("b", "k", Some("1")),
            ("a", "own", Some("2")),
        ];
        let said = [
            "all zones hold the same data",
            "keyspaces that are stored in only one zone and were not compared: own",
        ];
        assert_eq!(verdict(&told), said);
    }
}
