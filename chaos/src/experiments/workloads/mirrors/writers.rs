//! The writers of the workload `mirrors`. Until they are stopped, they write in the home zone, in
//! two patterns that reveal an inconsistent snapshot: chains (keys updated one by one in a fixed
//! order) and batches (keys updated in one transaction).

use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Action, Client, Transaction, WriteOptions};
use tokio::task::JoinHandle;

use super::consistency::{BATCH, CHAIN, KeyspaceContents, batch_key, indexed_key};
use crate::experiments::workloads::stage::Stage;

/// The pause before a failed write is retried, for example a transaction that conflicted with the
/// taking of a snapshot.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The combined results of all writers.
#[derive(Debug, Default)]
pub(super) struct WriteSummary {
    /// The last number that was written to each key.
    pub(super) last: KeyspaceContents,
    /// The number of acknowledged puts. `transactions` is the number of acknowledged transactions.
    pub(super) puts: u64,
    pub(super) transactions: u64,
}

/// The running tasks that write to the home zone of the mirrored keyspace.
pub(super) struct HomeZoneWriters {
    chains: Vec<JoinHandle<HomeZoneWriter>>,
    batches: Vec<JoinHandle<HomeZoneWriter>>,
}

impl HomeZoneWriters {
    /// Starts `chains` chain writers with `keys` keys each, and `batches` batch writers.
    pub(super) fn start(
        stage: &Stage,
        home: &Client,
        (chains, keys, batches): (u64, usize, u64),
        value_bytes: usize,
    ) -> Self {
        let shards = stage.shards;
        let writer = |kind: &str, number: u64| HomeZoneWriter {
            name: format!("{kind}-{number}"),
            client: home.clone(),
            padding: vec![b'x'; value_bytes],
            stage: stage.clone(),
            last: KeyspaceContents::default(),
            acknowledged: 0,
        };
        let chains = (0..chains).map(|number| tokio::spawn(writer(CHAIN, number).run_chain(keys)));
        let chains = chains.collect();
        let batches =
            (0..batches).map(|number| tokio::spawn(writer(BATCH, number).run_batch(shards)));
        Self {
            batches: batches.collect(),
            chains,
        }
    }

    /// Waits until the writers have stopped, and returns their combined results.
    pub(super) async fn finish(self) -> Result<WriteSummary, String> {
        let mut written = WriteSummary::default();
        for writer in self.chains {
            let writer = writer.await.map_err(|error| error.to_string())?;
            written.puts += writer.acknowledged;
            written.last.0.extend(writer.last.0);
        }
        for writer in self.batches {
            let writer = writer.await.map_err(|error| error.to_string())?;
            written.transactions += writer.acknowledged;
            written.last.0.extend(writer.last.0);
        }
        Ok(written)
    }
}

struct HomeZoneWriter {
    name: String,
    client: Client,
    padding: Vec<u8>,
    stage: Stage,
    last: KeyspaceContents,
    acknowledged: u64,
}

impl HomeZoneWriter {
    fn value(&self, number: u64) -> Bytes {
        let mut value = number.to_string().into_bytes();
        value.extend(&self.padding);
        value.into()
    }

    fn record(&mut self, index: usize, number: u64) {
        let numbers = self.last.0.entry(self.name.clone()).or_default();
        numbers.insert(index, number);
    }

    /// Writes the number 1 to each of `keys` keys in order, then the number 2, and so on until it
    /// is stopped. It stops only after the last key of a number, so that the final contents are
    /// known.
    async fn run_chain(mut self, keys: usize) -> Self {
        for number in 1.. {
            if self.stage.is_stopped() {
                break;
            }
            for index in 0..keys {
                self.put(index, number).await;
                self.record(index, number);
            }
        }
        self
    }

    /// Writes `number` to the key `index`, and retries until the put is acknowledged. The
    /// consistency check relies on the next key not being written before then.
    async fn put(&mut self, index: usize, number: u64) {
        let (key, value) = (indexed_key(&self.name, index), self.value(number));
        let options = WriteOptions::default();
        let put = || Box::pin(self.client.put(key.clone(), value.clone(), &options));
        while self.stage.write(self.stage.home, put()).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.acknowledged += 1;
    }

    async fn run_batch(mut self, shards: u32) -> Self {
        let keys: Vec<String> = (0..shards)
            .map(|shard| batch_key(&self.name, shard, shards))
            .collect();
        for number in 1.. {
            if self.stage.is_stopped() {
                break;
            }
            let puts = keys.iter().cloned();
            let puts = puts.map(|key| Action::put(key, self.value(number)));
            let transaction = puts.fold(Transaction::new(), Transaction::then);
            let transact = || Box::pin(self.client.transact(transaction.clone()));
            while self.stage.write(self.stage.home, transact()).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            self.acknowledged += 1;
            for index in 0..keys.len() {
                self.record(index, number);
            }
        }
        self
    }
}
