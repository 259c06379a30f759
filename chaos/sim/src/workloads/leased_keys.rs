//! Clients that attach a key to a lease and never renew it, as a service does that registers itself and dies. No such key may
//! outlive its lease, unless a forced promotion has made it an ordinary key.

use meridian_causal::Content;
use meridian_core::api::lease::LeaseAcquire;
use meridian_core::api::request::{Response, ShardRequest, Write, WriteKind};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::KeyspaceId;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::request_translation::Target;
use crate::key_prefixes::leased_prefix;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;

const NAME: &str = "leased-keys";

pub(super) struct LeasedKeys {
    rng: SmallRng,
    is_enabled: bool,
}

impl LeasedKeys {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            is_enabled: scenario.has_feature(NAME),
        }
    }
}

/// The client of a request is its zone.
impl Workload for LeasedKeys {
    fn start(&mut self, port: &mut Port<'_>) {
        port.wake_after(SEC, 0);
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        if !self.is_enabled || port.cluster.is_healing {
            return Ok(());
        }
        port.wake_after(self.rng.between(100, 1_000) * MS, 0);

        let zone = port.pick_zone(&mut self.rng);
        let (node, op_id) = (
            port.pick_node(zone, &mut self.rng),
            port.new_op_id(zone, &mut self.rng),
        );
        let name = format!("{}{:x}", leased_prefix(current_era(port)), op_id.id).into();
        let acquire = LeaseAcquire {
            keyspace: KeyspaceId::DEFAULT,
            name,
            ttl_ms: self.rng.between(500, 5_000),
            op_id,
            wait: false,
        };
        port.send(Call::new(
            zone,
            node,
            ShardRequest::LeaseAcquire(acquire),
            SEC,
        ));
        Ok(())
    }

    fn on_arrival(&mut self, port: &mut Port<'_>, _: CallId, target: &Target) -> bool {
        !target.has_several_writers
            && port.cluster.observer.lineage().era(target.keyspace) == current_era(port)
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        match outcome {
            Some(Ok(Response::LeaseHeld(grant))) => {
                let (zone, key) = (id.client(), grant.lease.name.clone());
                let (node, op_id) = (
                    port.pick_node(zone, &mut self.rng),
                    port.new_op_id(zone, &mut self.rng),
                );
                let content = Content::Value("here".into());
                let write = Write {
                    keyspace: KeyspaceId::DEFAULT,
                    key,
                    content,
                    intent: WriteIntent::Blind,
                    op_id,
                    expires_at_ms: None,
                };
                port.send(Call::new(
                    zone,
                    node,
                    ShardRequest::Write(write, WriteKind::Leased(grant.lease)),
                    SEC,
                ));
            }
            Some(Ok(_)) => port.count(NAME),
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        let stored = self
            .is_enabled
            .then(|| port.cluster.keyspace().stored_keys())?;
        let prefix = leased_prefix(current_era(port));
        stored.map_or_else(Some, |stored| {
            let key = stored
                .into_keys()
                .find(|key| key.starts_with(prefix.as_bytes()))?;
            Some(format!("the key {key:?} has outlived its lease"))
        })
    }
}

fn current_era(port: &Port<'_>) -> usize {
    let lineage = port.cluster.observer.lineage();
    lineage.era(lineage.serving())
}
