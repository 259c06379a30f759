//! Ranks keyspaces, shards, keys and clients: from the samples of one node, and from the reports of several.

use std::collections::HashMap;

use meridian_proto::admin::v1::top_request::Order;
use meridian_proto::admin::v1::{ReportedClient, ReportedKey, TopResponse, TopRow};
use meridian_proto::peer::v1::TopRequest;

use super::{NodeUsage, Sample};
use crate::cluster::ClusterState;
use crate::limits::TOP_ROWS_MAX;

/// The number of samples that a key needs, unless one of them was certain to be taken. Under a uniform load,
/// each sampled key would otherwise appear to have the requests of hundreds.
const KEY_SAMPLES_MIN: usize = 4;

type RowId = (
    String,
    Option<u32>,
    Option<ReportedKey>,
    Option<ReportedClient>,
);

/// The sums of rows with the same subject.
#[derive(Default)]
struct Ranking {
    positions: HashMap<RowId, usize>,
    /// Each sum with its number of samples.
    rows: Vec<(TopRow, usize)>,
}

impl Ranking {
    fn add(&mut self, row: TopRow, samples: usize) {
        let id = (
            row.keyspace.clone(),
            row.shard,
            row.key.clone(),
            row.client.clone(),
        );
        let position = *self.positions.entry(id).or_insert(self.rows.len());
        let Some((sum, count)) = self.rows.get_mut(position) else {
            return self.rows.push((row, samples));
        };

        sum.requests += row.requests;
        sum.bytes_in += row.bytes_in;
        sum.bytes_out += row.bytes_out;
        sum.conflicts += row.conflicts;
        *count += samples;
    }

    fn busiest(self, order: Order, limit: usize, samples_min: usize) -> Vec<TopRow> {
        let measure = |row: &TopRow| match order {
            Order::Requests => row.requests,
            Order::Bytes => row.bytes_in + row.bytes_out,
            Order::Conflicts => row.conflicts,
        };

        let rows = self
            .rows
            .into_iter()
            .filter(|(_, samples)| *samples >= samples_min);
        let mut rows: Vec<TopRow> = rows.map(|(row, _)| row).collect();
        rows.sort_by(|one, other| {
            measure(other)
                .total_cmp(&measure(one))
                .then(other.requests.total_cmp(&one.requests))
        });
        rows.truncate(limit);
        rows
    }
}

#[derive(Default)]
struct Rankings {
    keyspaces: Ranking,
    shards: Ranking,
    keys: Ranking,
    clients: Ranking,
}

impl Rankings {
    /// Adds a sample. `rates` has its keyspace and its share of the rates.
    fn add_sample(&mut self, sample: &Sample, rates: TopRow, is_certain: bool) {
        for (shard, key) in &sample.keys {
            let row = TopRow {
                shard: Some(shard.0.into()),
                key: Some(key.clone()),
                ..rates.clone()
            };
            self.keys
                .add(row, if is_certain { KEY_SAMPLES_MIN } else { 1 });
        }
        if let Some(shard) = sample.shard {
            self.shards.add(
                TopRow {
                    shard: Some(shard.0.into()),
                    ..rates.clone()
                },
                1,
            );
        }
        if let Some(client) = sample.client.as_deref() {
            self.clients.add(
                TopRow {
                    keyspace: String::new(),
                    client: Some(client.clone()),
                    ..rates.clone()
                },
                1,
            );
        }
        self.keyspaces.add(rates, 1);
    }

    fn into_response(self, order: Order, limit: usize) -> TopResponse {
        TopResponse {
            keyspaces: self.keyspaces.busiest(order, limit, 1),
            shards: self.shards.busiest(order, limit, 1),
            keys: self.keys.busiest(order, limit, KEY_SAMPLES_MIN),
            clients: self.clients.busiest(order, limit, 1),
            missing_nodes: Vec::new(),
        }
    }
}

/// Ranks the requests that this node has received.
pub(crate) fn of_node(
    cluster: &ClusterState,
    usage: &NodeUsage,
    request: TopRequest,
) -> TopResponse {
    let (query, catalog) = (request.query.unwrap_or_default(), cluster.catalog());
    let windows = usage.sampler.closed_windows();
    let seconds: f64 = windows
        .iter()
        .map(|window| window.length.as_secs_f64())
        .sum();

    let mut rankings = Rankings::default();
    for (weight, load, sample) in windows.iter().flat_map(|window| window.weighted()) {
        let user = sample.client.as_ref().map(|client| &client.user);
        if let Some(keyspace) = catalog.keyspaces.get(&sample.keyspace)
            && (query.keyspace.is_empty() || query.keyspace == keyspace.name)
            && (request.user.is_none() || request.user.as_ref() == user)
        {
            let rate = weight / seconds;
            let rates = TopRow {
                keyspace: keyspace.name.clone(),
                requests: rate * f64::from(load.is_request),
                bytes_in: rate * load.bytes_in as f64,
                bytes_out: rate * load.bytes_out as f64,
                conflicts: rate * f64::from(load.is_conflict),
                ..TopRow::default()
            };
            rankings.add_sample(sample, rates, weight <= 1.0);
        }
    }
    rankings.into_response(query.order(), TOP_ROWS_MAX)
}

/// Adds up the reports of several nodes.
pub(crate) fn merge(
    reports: impl Iterator<Item = TopResponse>,
    order: Order,
    limit: usize,
) -> TopResponse {
    let mut all = Rankings::default();
    for report in reports {
        for (ranking, rows) in [
            (&mut all.keyspaces, report.keyspaces),
            (&mut all.shards, report.shards),
            (&mut all.keys, report.keys),
            (&mut all.clients, report.clients),
        ] {
            for row in rows {
                ranking.add(row, KEY_SAMPLES_MIN);
            }
        }
    }
    all.into_response(order, limit)
}
