//! Finds the transactions of an `async` keyspace that the loss of a zone, or of its disks, has torn: some
//! of their shards had replicated their part, and others had not.
//!
//! The search reads the [transaction log](crate::api::transaction_log) of each affected incarnation from
//! every surviving zone, and counts the shards of each transaction. Its caller sends the requests.
//!
//! Invariant: a report without omissions lists every torn transaction. If a log has a gap, this assumes that
//! the parts of a transaction commit within [`RESOLUTION_MS_MAX`] of each other.

mod writer_log;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Incarnation, ZoneId};

use crate::api::request::Response;
use crate::api::transaction_log::LogQuery;
use crate::catalog::losses::KeyspaceLosses;
use crate::catalog::{Catalog, Keyspace};
use crate::error::Error;
use crate::ids::ShardId;
use crate::limits::{RESOLUTION_MS_MAX, TORN_SEARCH_WRITES_MAX};
use writer_log::WriterLog;

/// The number of requests in flight, which bounds the memory for their pages.
const QUERIES_MAX: usize = 64;

/// The number of consecutive failures of a request after which the search continues without its zone.
const ATTEMPTS_MAX: u32 = 5;

/// A transaction that has writes in fewer shards than it wrote to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTransaction {
    /// The random part of its op id.
    pub id: u128,
    /// The time of its first surviving write.
    pub at_ms: u64,
    /// The number of shards that it wrote to.
    pub shards: u16,
    /// The shards in which its writes were found.
    pub surviving_shards: BTreeSet<ShardId>,
    /// The keys that it wrote in those shards.
    pub surviving_keys: BTreeSet<Bytes>,
    /// `false` if its other parts may be among the writes that the search could not examine.
    pub is_certain: bool,
}

/// A reason why a report may lack torn transactions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Omission {
    /// An alter has replaced the groups that had the records.
    Altered,
    /// A retirement or a rebuild is still in progress.
    Recovering,
    /// The zone with this name did not return all of its records.
    ZoneUnavailable(String),
    /// The lost zone had transferred only some keys of an anti-entropy round.
    InterruptedAntiEntropy,
    /// The records start at this time, which is too close to the loss.
    RecordsStartAt(u64),
}

/// The result of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TornReport {
    /// The names of the zones that have lost writes.
    pub lost_zones: Vec<String>,
    /// The torn transactions, oldest first.
    pub transactions: Vec<TornTransaction>,
    /// Empty if the report is complete.
    pub omissions: BTreeSet<Omission>,
}

/// A search in progress.
#[derive(Debug, Default)]
pub struct TornSearch {
    report: TornReport,
    zone_names: BTreeMap<ZoneId, String>,
    logs: BTreeMap<Incarnation, WriterLog>,
    /// The unanswered requests, each with the number of its failures.
    queries: VecDeque<(LogQuery, u32)>,
    writes_per_log: u64,
    started_ms: u64,
}

impl TornSearch {
    /// Starts a search of `keyspace` at the wall-clock time `now_ms`.
    pub fn new(catalog: &Catalog, keyspace: &Keyspace, now_ms: u64) -> Self {
        let mut search = Self {
            zone_names: catalog.zones.clone(),
            writes_per_log: TORN_SEARCH_WRITES_MAX / u64::from(keyspace.shards.max(1)),
            started_ms: now_ms,
            ..Self::default()
        };

        let losses = catalog.losses.get(&keyspace.lineage);
        search.report.lost_zones = losses
            .iter()
            .flat_map(|losses| losses.zones.values().cloned())
            .collect();
        match losses {
            Some(losses) if losses.keyspace == keyspace.id => {
                search.plan(catalog, keyspace, losses);
            }
            Some(_) => search.report.omissions.extend([Omission::Altered]),

            None => {}
        }
        search
    }

    fn plan(&mut self, catalog: &Catalog, keyspace: &Keyspace, losses: &KeyspaceLosses) {
        let surviving = || catalog.surviving_groups(keyspace);
        if surviving().any(|group| group.disk_lost)
            || losses.zones.keys().any(|zone| catalog.is_retiring(*zone))
        {
            self.report.omissions.insert(Omission::Recovering);
        }

        // A group that kept its disk has since shared transactions with the recreated ones.
        let live: BTreeSet<Incarnation> = surviving().map(|group| group.incarnation).collect();
        let recorded = losses.writers.iter().copied();
        let partly_lost: BTreeSet<ZoneId> = recorded
            .clone()
            .filter(|(_, writer)| live.contains(writer))
            .map(|(_, writer)| writer.zone())
            .collect();
        let current = surviving().filter(|group| partly_lost.contains(&group.id.zone));
        for (shard, writer) in
            recorded.chain(current.map(|group| (group.id.shard, group.incarnation)))
        {
            self.logs
                .insert(writer, WriterLog::new(shard, live.contains(&writer)));
        }

        for group in surviving().filter(|group| !group.disk_lost) {
            let writers = self
                .logs
                .iter()
                .filter(|(_, log)| log.shard == group.id.shard);
            let queries = writers.map(|(writer, _)| LogQuery {
                group: group.id,
                incarnation: *writer,
                before: u64::MAX,
            });
            self.queries.extend(queries.map(|query| (query, 0)));
        }
    }

    /// Returns the requests to send next. None means that the search is finished.
    pub fn queries(&self) -> Vec<LogQuery> {
        self.queries
            .iter()
            .take(QUERIES_MAX)
            .map(|(query, _)| *query)
            .collect()
    }

    /// Handles the results of [`Self::queries`], in their order.
    pub fn record(&mut self, results: Vec<Result<Response, Error>>) {
        let sent: Vec<(LogQuery, u32)> = self
            .queries
            .drain(..results.len().min(self.queries.len()))
            .collect();
        let mut failed_zones = BTreeSet::new();

        for ((query, failures), result) in sent.into_iter().zip(results) {
            if let (Ok(Response::TransactionLog(page)), Some(log)) =
                (result, self.logs.get_mut(&query.incarnation))
            {
                let next = log.add_page(&query, *page, self.writes_per_log);
                self.queries
                    .extend(next.map(|before| (LogQuery { before, ..query }, 0)));
            } else if failures + 1 < ATTEMPTS_MAX {
                self.queries.push_front((query, failures + 1));
            } else {
                failed_zones.insert(query.group.zone);
            }
        }

        self.queries
            .retain(|(query, _)| !failed_zones.contains(&query.group.zone));
        self.omit_zones(failed_zones);
    }

    fn omit_zones(&mut self, zones: BTreeSet<ZoneId>) {
        let names = zones
            .into_iter()
            .map(|zone| self.zone_names.get(&zone).cloned().unwrap_or_default());
        self.report
            .omissions
            .extend(names.map(Omission::ZoneUnavailable));
    }

    /// Returns the report. Requests that are still unanswered make it incomplete.
    pub fn finish(mut self) -> TornReport {
        self.omit_zones(
            self.queries
                .iter()
                .map(|(query, _)| query.group.zone)
                .collect(),
        );
        let has_all_logs = self.report.omissions.is_empty();

        // Every write after `gap_ms` was examined, and every lost write is after `loss_ms`.
        let gap_ms = self.logs.values().filter_map(WriterLog::gap_ms).max();
        let ended = self.logs.values().filter(|log| !log.is_live);
        let loss_ms = ended.map(WriterLog::last_write_ms).min().unwrap_or(0);
        let is_examined = |at_ms: u64| {
            gap_ms.is_none_or(|gap_ms| gap_ms.saturating_add(RESOLUTION_MS_MAX) < at_ms)
        };

        let omissions = &mut self.report.omissions;
        omissions.extend(
            gap_ms
                .filter(|_| !is_examined(loss_ms))
                .map(Omission::RecordsStartAt),
        );
        if has_all_logs && self.logs.values().any(WriterLog::has_unfinished_round) {
            omissions.insert(Omission::InterruptedAntiEntropy);
        }

        let has_live_writers = self.logs.values().any(|log| log.is_live);
        for mut found in self.transactions_with_missing_parts() {
            let settled_ms = found.at_ms.saturating_add(RESOLUTION_MS_MAX);
            let is_in_flight = has_live_writers && settled_ms > self.started_ms;
            found.is_certain = has_all_logs && is_examined(found.at_ms) && !is_in_flight;
            if is_examined(found.at_ms) || settled_ms >= loss_ms {
                self.report.transactions.push(found);
            }
        }
        self.report.transactions.sort_by_key(|found| found.at_ms);
        self.report
    }

    fn transactions_with_missing_parts(&self) -> Vec<TornTransaction> {
        let writes = self
            .logs
            .values()
            .flat_map(|log| log.writes().map(|write| (log.shard, write)));
        let mut writes: Vec<_> = writes.collect();
        writes.sort_by_key(|(_, write)| (write.tag.id, write.at_ms));

        let transactions = writes.chunk_by(|(_, one), (_, other)| one.tag.id == other.tag.id);
        let incomplete = transactions.filter_map(|writes| {
            let (_, first) = writes.first()?;
            let shards: BTreeSet<ShardId> = writes.iter().map(|(shard, _)| *shard).collect();
            (shards.len().saturating_as::<u16>() < first.tag.parts).then(|| TornTransaction {
                id: first.tag.id,
                at_ms: first.at_ms,
                shards: first.tag.parts,
                surviving_shards: shards,
                surviving_keys: writes.iter().map(|(_, write)| write.key.clone()).collect(),
                is_certain: false,
            })
        });
        incomplete.collect()
    }
}

#[cfg(test)]
mod tests;
