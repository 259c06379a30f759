//! A client of the workload `redis`. It stays with one node, reconnects after a failure, and never resends a command.

use std::time::Duration;

use meridian_sim::rng::RngStreams;
use rand::Rng as _;
use rand::rngs::SmallRng;

use super::connection::NonRetryingConnection;
use crate::experiments::workloads::stage::Stage;

/// The reason in the report for a connection that failed.
const DISCONNECTED: &str = "UNAVAILABLE";

pub(super) struct RedisClient {
    /// Identifies the client among those with its role.
    pub(super) number: u64,
    pub(super) rng: SmallRng,
    stage: Stage,
    zone: usize,
    addr: String,
    connection: Option<NonRetryingConnection>,
}

impl RedisClient {
    /// Creates `count` clients, spread over all nodes.
    pub(super) fn spread(stage: &Stage, role: &str, count: u64) -> Vec<Self> {
        let zones = stage.zones.iter().enumerate();
        let nodes =
            zones.flat_map(|(index, zone)| zone.redis_addrs.iter().map(move |addr| (index, addr)));

        let client = |(number, (zone, addr)): (u64, (usize, &String))| Self {
            number,
            rng: RngStreams::new(stage.seed()).stream(role, number),
            stage: stage.clone(),
            zone,
            addr: addr.clone(),
            connection: None,
        };
        (0..count).zip(nodes.cycle()).map(client).collect()
    }

    /// Pauses for up to `pause_ms`, and until it is connected. Returns whether the client should send another command.
    pub(super) async fn is_ready(&mut self, pause_ms: u64) -> bool {
        while !self.stage.is_stopped() {
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..pause_ms))).await;
            if self.connection.is_some() {
                return true;
            }

            let call_ns = self.stage.session.now_ns();
            self.connection = NonRetryingConnection::open(&self.addr).await.ok();
            if self.connection.is_none() {
                self.stage
                    .record(self.zone, true, call_ns, Some(DISCONNECTED));
            }
        }
        false
    }

    /// Returns the last element of the replies, or `None` if the connection was lost.
    pub(super) async fn call(&mut self, commands: &[Vec<String>]) -> Option<String> {
        let call_ns = self.stage.session.now_ns();
        let replies = self.connection.as_mut()?.call(commands).await;
        let reply = replies.ok().and_then(|mut elements| elements.pop());
        self.connection.take_if(|_| reply.is_none());

        let error = match &reply {
            None => Some(DISCONNECTED),
            Some(reply) => reply
                .strip_prefix('-')
                .and_then(|error| error.split(' ').next()),
        };
        self.stage.record(self.zone, true, call_ns, error);
        reply
    }
}
