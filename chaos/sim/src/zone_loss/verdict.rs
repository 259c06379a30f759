//! Checks the state after the loss of a zone:
//!
//! * every key is in the shard of its hash tag (`shard-keys`), and all zones have the same keys (`liveness`);
//! * a transaction that was acknowledged at `zones:2`, or outside the lost zone, is whole (`durability`);
//! * a transaction on one hash tag is whole or absent, unless anti-entropy was interrupted (`atomicity`);
//! * every torn transaction is reported with its keys, unless the report says that it is incomplete, and no
//!   whole one is reported as certain (`torn-report`).

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_core::api::request::{
    Query, Read, ReadLevel, ReadResult, Response, ScanFilter, ShardRequest,
};
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::ShardId;
use meridian_core::transactions::torn_search::{Omission, TornReport, TornSearch};

use super::ZoneLoss;
use super::workload::{Protection, Submitted};
use crate::rng::MS;
use crate::violation::{CheckerResult, Violation};

type Keys = BTreeSet<Bytes>;

impl ZoneLoss<'_> {
    pub(super) fn check_keyspace(&mut self, name: &str) -> CheckerResult {
        let catalog = self.newest_catalog();
        let Some(keyspace) = catalog.keyspace_named(name) else {
            return Err(Violation::new(
                "durability",
                self.sim.now(),
                format!("keyspace {name} is gone"),
            ));
        };
        let keys = self.retry("convergence", |run, _| {
            run.converged_keys(&catalog, keyspace)
        })?;
        let report = self.retry("the report", |run, node| {
            run.search(node, &catalog, keyspace)
        })?;
        self.counts.reports += 1;
        self.counts.incomplete_reports += u64::from(!report.omissions.is_empty());

        let transactions = self.workload.transactions.iter();
        for transaction in transactions.filter(|one| one.protection.keyspace() == name) {
            let surviving: Keys = transaction
                .keys
                .iter()
                .filter(|key| keys.contains(*key))
                .cloned()
                .collect();
            let is_reported =
                check(transaction, &surviving, &report).map_err(|(check, problem)| {
                    let message = format!("{problem}: {surviving:?} survive of {transaction:?}");
                    Violation::new(check, self.sim.now(), message)
                        .with_details(vec![format!("{report:?}")])
                })?;
            if transaction.is_exposed {
                self.counts
                    .record(transaction, surviving.len(), is_reported);
            }
        }
        Ok(())
    }

    /// Returns the keys of `keyspace`, if all of its zones have the same.
    fn converged_keys(
        &mut self,
        catalog: &Catalog,
        keyspace: &Keyspace,
    ) -> Result<Result<Keys, String>, Box<Violation>> {
        let mut found: BTreeSet<Keys> = BTreeSet::new();
        for zone in &keyspace.policy.zones {
            let node = self
                .sim
                .cluster
                .nodes
                .iter()
                .position(|machine| machine.zone == *zone);
            match self.scan(node.unwrap_or(0), catalog, keyspace)? {
                Ok(keys) => found.insert(keys),
                Err(obstacle) => return Ok(Err(obstacle)),
            };
        }
        Ok(found
            .pop_first()
            .filter(|_| found.is_empty())
            .ok_or_else(|| "the zones differ".to_owned()))
    }

    fn scan(
        &mut self,
        node: usize,
        catalog: &Catalog,
        keyspace: &Keyspace,
    ) -> Result<Result<Keys, String>, Box<Violation>> {
        let mut found = Keys::new();
        for shard in (0..keyspace.shards).map(ShardId) {
            let mut next = Some(Bytes::new());
            while let Some(from) = next.take() {
                let query = Query::Scan {
                    shard,
                    from,
                    to: None,
                    limit: 1_000,
                    filter: ScanFilter::Live,
                    keys_only: true,
                };
                let read = Read {
                    keyspace: keyspace.id,
                    level: ReadLevel::Linearizable,
                    query,
                    session: None,
                };
                let result = self.call_all(node, vec![read.into()])?.pop();
                let Some(Ok(Response::Read(ReadResult::Page { keys, more }))) = result else {
                    return Ok(Err(format!("a scan returned {result:?}")));
                };

                if let Some((key, _)) = keys
                    .iter()
                    .find(|(key, _)| catalog.sharding(keyspace).shard_of(key) != shard)
                {
                    return Err(Violation::new(
                        "shard-keys",
                        self.sim.now(),
                        format!("{key:?} is in shard {}", shard.0),
                    ));
                }
                next = keys
                    .last()
                    .filter(|_| more)
                    .map(|(last, _)| [last.as_ref(), &[0]].concat().into());
                found.extend(keys.into_iter().map(|(key, _)| key));
            }
        }
        Ok(Ok(found))
    }

    /// Returns the report, unless a zone did not respond.
    fn search(
        &mut self,
        node: usize,
        catalog: &Catalog,
        keyspace: &Keyspace,
    ) -> Result<Result<TornReport, String>, Box<Violation>> {
        let clock = self
            .sim
            .cluster
            .nodes
            .get(node)
            .map(|machine| machine.clock.now(self.sim.now()));
        let mut search = TornSearch::new(catalog, keyspace, clock.map_or(0, |now| now.wall_ms));
        while !search.queries().is_empty() {
            let requests = search
                .queries()
                .into_iter()
                .map(|query| ShardRequest::TransactionLog(query).into());
            search.record(self.call_all(node, requests.collect())?);
            self.wait(50 * MS)?;
        }

        let report = search.finish();
        let is_temporary = |omission: &&Omission| {
            matches!(
                omission,
                Omission::ZoneUnavailable(_) | Omission::Recovering
            )
        };
        let obstacle = report
            .omissions
            .iter()
            .find(is_temporary)
            .map(|omission| format!("{omission:?}"));
        Ok(obstacle.map_or(Ok(report), Err))
    }
}

/// Returns whether the report lists `transaction`, or else the name of a failed check and the problem.
fn check(
    transaction: &Submitted,
    surviving: &Keys,
    report: &TornReport,
) -> Result<bool, (&'static str, &'static str)> {
    let is_whole = surviving.len() == transaction.keys.len();
    let is_torn = !is_whole && !surviving.is_empty();
    let is_protected = !transaction.is_exposed || transaction.protection == Protection::Level;
    if transaction.latency_ns.is_some() && is_protected && !is_whole {
        return Err(("durability", "an acknowledged transaction is not whole"));
    }
    if is_torn
        && transaction.protection == Protection::Tag
        && !report.omissions.contains(&Omission::InterruptedAntiEntropy)
    {
        return Err(("atomicity", "a transaction on one hash tag is torn"));
    }

    let mut listed = report.transactions.iter();
    match listed.find(|found| found.id == transaction.request.op_id.id) {
        Some(found) if found.is_certain && (!is_torn || found.surviving_keys != *surviving) => {
            Err(("torn-report", "the report is wrong about a transaction"))
        }
        None if is_torn && report.omissions.is_empty() => {
            Err(("torn-report", "a complete report lacks a torn transaction"))
        }
        found => Ok(found.is_some()),
    }
}
