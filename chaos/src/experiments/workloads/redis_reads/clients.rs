//! The clients that move and read the tokens. No fault is injected, so each ends at its first error.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::checker::PairRead;
use super::pairs::{Commands, Pair, parse_counts};
use crate::experiments::workloads::redis::connection::NonRetryingConnection;
use crate::experiments::workloads::stage::{Stage, error_text};

/// The longest pause between two commands of a client.
const PAUSE_MS_MAX: u64 = 60;

/// The progress of one pair's moves, which its clients share.
#[derive(Debug)]
pub(super) struct PairProgress {
    pair: Pair,
    sent: AtomicU64,
    pub(super) acknowledged: AtomicU64,
}

/// A connection that works on one pair.
pub(super) struct PairClient {
    connection: NonRetryingConnection,
    stage: Stage,
    progress: Arc<PairProgress>,
    zone: usize,
    rng: SmallRng,
}

impl PairProgress {
    pub(super) fn new(pair: Pair) -> Arc<Self> {
        Arc::new(Self {
            pair,
            sent: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
        })
    }
}

impl PairClient {
    pub(super) async fn open(
        stage: &Stage,
        zone: usize,
        progress: &Arc<PairProgress>,
        seed: u64,
    ) -> Result<Self, String> {
        let addr = stage
            .zone(zone)?
            .redis_addrs
            .first()
            .ok_or("a zone has no nodes")?;
        Ok(Self {
            stage: stage.clone(),
            connection: NonRetryingConnection::open(addr)
                .await
                .map_err(error_text)?,
            progress: Arc::clone(progress),
            zone,
            rng: SmallRng::seed_from_u64(seed),
        })
    }

    pub(super) async fn create_token(&mut self) -> Result<(), String> {
        self.call(&self.progress.pair.move_token(0), true)
            .await
            .map(drop)
    }

    pub(super) async fn keep_moving(mut self) -> Result<(), String> {
        while self.pause().await {
            let number = self.progress.sent.fetch_add(1, Ordering::SeqCst) + 1;
            self.call(&self.progress.pair.move_token(number), true)
                .await?;
            self.progress.acknowledged.store(number, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Returns the reads, and the error that has ended them early.
    pub(super) async fn keep_reading(mut self) -> (Vec<PairRead>, Option<String>) {
        let mut reads = Vec::new();
        while self.pause().await {
            match self.read().await {
                Ok(read) => reads.push(read),
                Err(error) => return (reads, Some(error)),
            }
        }
        (reads, None)
    }

    async fn read(&mut self) -> Result<PairRead, String> {
        let (pair, started) = (self.progress.pair, Instant::now());
        let first = self.progress.acknowledged.load(Ordering::SeqCst);
        let commands = pair.read(self.rng.random());
        let reply = self.call(&commands, false).await?;

        Ok(PairRead {
            pair,
            zone: self.zone,
            moves: first..=self.progress.sent.load(Ordering::SeqCst),
            period: started..Instant::now(),
            counts: parse_counts(&reply)
                .ok_or_else(|| format!("{commands:?} returned {reply:?}"))?,
        })
    }

    async fn call(&mut self, commands: &Commands, is_write: bool) -> Result<Vec<String>, String> {
        let (zone, call_ns) = (self.zone + 1, self.stage.session.now_ns());
        let failure = |error: String| {
            let (from_ms, to_ms) = (call_ns / 1_000_000, self.stage.session.now_ns() / 1_000_000);
            self.stage
                .record(self.zone, is_write, call_ns, error.split(' ').next());
            format!("{commands:?} failed in zone {zone}, from {from_ms} ms to {to_ms} ms: {error}")
        };
        let reply = self.connection.call(commands).await;
        let reply = reply.map_err(|error| failure(error.to_string()))?;

        if let Some(error) = reply.iter().find(|element| element.starts_with('-')) {
            return Err(failure(error.clone()));
        }
        self.stage.record(self.zone, is_write, call_ns, None);
        Ok(reply)
    }

    /// Waits briefly, and returns whether the client should continue.
    async fn pause(&mut self) -> bool {
        let pause_ms = self.rng.random_range(0..PAUSE_MS_MAX);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        !self.stage.is_stopped()
    }
}
