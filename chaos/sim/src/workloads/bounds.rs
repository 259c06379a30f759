//! Buyers who take items from a stock that must not become negative, and suppliers who add a few. Half of the purchases are
//! transactions that also write an order. Violations are reported as `bounds`.

use bytes::Bytes;
use meridian_causal::{Content, GroupedVersion, SiblingSet};
use meridian_core::api::request::{Request, Response, Write};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::{SumBounds, WriteIntent};
use meridian_core::error::{EffectStatus, Error};
use meridian_core::ids::KeyspaceId;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::request_translation::Target;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::{CheckerResult, Violation};

const NAME: &str = "bounds";
const STOCK_KEY: Bytes = Bytes::from_static(b"x/stock");
const CLIENTS: usize = 4;
const ATTEMPTS_MAX: u32 = 6;

/// The fraction of the changes that are deliveries of two items. The stock is then empty most of the time.
const DELIVERY_SHARE: f64 = 0.25;

/// A change of the stock, which is retried in one zone.
struct Change {
    by: i64,
    order: Option<Bytes>,
    request: Request,
    zone: usize,
    attempts: u32,
    /// Whether it has taken effect, if that is known.
    has_effect: Option<bool>,
}

#[derive(Clone, Default)]
struct Client {
    /// The index of its unfinished change.
    change: Option<usize>,
    pending: Option<CallId>,
}

pub(super) struct Bounds {
    rng: SmallRng,
    clients: Vec<Client>,
    changes: Vec<Change>,
}

impl Bounds {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            clients: vec![Client::default(); CLIENTS * usize::from(scenario.has_feature(NAME))],
            changes: Vec::new(),
        }
    }
}

impl Change {
    fn draw(port: &Port<'_>, rng: &mut SmallRng) -> Self {
        let (keyspace, zone) = (KeyspaceId::DEFAULT, port.pick_zone(rng));
        let (op_id, by) = (
            port.new_op_id(zone, rng),
            if rng.chance(DELIVERY_SHARE) { 2 } else { -1 },
        );
        let order =
            (by < 0 && rng.chance(0.5)).then(|| Bytes::from(format!("x/order/{:x}", op_id.id)));
        // After a forced promotion, the stock may be negative.
        let min = if by < 0 { 0 } else { i64::MIN };
        let (content, intent) = (
            Content::Add(by),
            WriteIntent::IfWithin(vec![SumBounds {
                field: None,
                min,
                max: i64::MAX,
            }]),
        );

        let action = |key, content, intent| TransactionAction::Write {
            key,
            content,
            intent,
            expires_at_ms: None,
        };
        let request = match order.clone() {
            Some(order) => {
                let then = vec![
                    action(STOCK_KEY, content, intent),
                    action(order, Content::Value("1".into()), WriteIntent::Blind),
                ];
                Transaction {
                    keyspace,
                    op_id,
                    compare: Vec::new(),
                    then,
                    otherwise: Vec::new(),
                }
                .into()
            }
            None => Write {
                keyspace,
                key: STOCK_KEY,
                content,
                intent,
                op_id,
                expires_at_ms: None,
            }
            .into(),
        };
        Self {
            by,
            order,
            request,
            zone,
            attempts: 0,
            has_effect: Some(false),
        }
    }

    /// Records the outcome of an attempt, and returns whether it is the last.
    fn record(&mut self, outcome: &Outcome) -> bool {
        match outcome {
            Some(Ok(_)) => self.has_effect = Some(true),
            Some(Err(Error::OutOfBounds { .. })) if self.attempts == 1 => {}
            Some(Err(error)) if error.effect() == EffectStatus::None => {
                return self.attempts >= ATTEMPTS_MAX;
            }
            Some(Err(_)) | None => self.has_effect = None,
        }
        self.has_effect.is_some() || self.attempts >= ATTEMPTS_MAX
    }
}

impl Workload for Bounds {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            port.wake_after(self.rng.between(SEC, 3 * SEC), client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, index: usize) -> CheckerResult {
        let Some(client) = self.clients.get_mut(index) else {
            return Ok(());
        };
        if client.change.is_none() && !port.cluster.is_healing {
            client.change = Some(self.changes.len());
            self.changes.push(Change::draw(port, &mut self.rng));
        }

        if let Some(change) = client
            .change
            .and_then(|change| self.changes.get_mut(change))
        {
            change.attempts += 1;
            let node = port.pick_node(change.zone, &mut self.rng);
            client.pending = Some(port.send(Call::new(index, node, change.request.clone(), SEC)));
        }
        Ok(())
    }

    fn on_arrival(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) -> bool {
        let client = self
            .clients
            .get_mut(id.client())
            .filter(|client| client.pending == Some(id));
        if let Some(client) = client.filter(|_| target.has_several_writers) {
            *client = Client::default();
            port.wake_after(SEC, id.client());
        }
        !target.has_several_writers
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        let client = self
            .clients
            .get_mut(id.client())
            .filter(|client| client.pending == Some(id));
        let Some((change, client)) =
            client.and_then(|client| Some((self.changes.get_mut(client.change?)?, client)))
        else {
            return Ok(());
        };
        client.pending = None;
        client.change.take_if(|_| change.record(&outcome));
        port.wake_after(self.rng.between(20, 500) * MS, id.client());

        if change.has_effect == Some(true) {
            port.count(NAME);
        }
        match outcome {
            Some(Ok(Response::Written(receipt)))
                if change.by < 0 && receipt.number.is_some_and(i64::is_negative) =>
            {
                Err(Violation::new(
                    NAME,
                    port.now(),
                    format!("a purchase has left a stock of {:?}", receipt.number),
                ))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        let is_busy = self.clients.iter().any(|client| client.change.is_some());
        is_busy.then(|| "a change of the stock has no outcome".to_owned())
    }

    fn finish(&self, cluster: &Cluster) -> CheckerResult {
        // After a forced promotion, two home zones may have sold the same item, and executed the same retry.
        if self.changes.is_empty() || cluster.observer.lineage().first_promoted().is_some() {
            return Ok(());
        }
        let violation = |message| Violation::new(NAME, cluster.now(), message);
        let stored = cluster.keyspace().stored_keys().map_err(violation)?;

        let (mut min, mut max) = (0, 0);
        for change in &self.changes {
            let has_order = change
                .order
                .as_ref()
                .map(|order| stored.contains_key(order));
            if change
                .has_effect
                .zip(has_order)
                .is_some_and(|(reported, found)| reported != found)
            {
                return Err(violation(format!(
                    "the order {:?} contradicts its outcome, {:?}",
                    change.order, change.has_effect
                )));
            }
            match change.has_effect.or(has_order) {
                Some(true) => (min, max) = (min + change.by, max + change.by),
                Some(false) => {}
                None => (min, max) = (min + change.by.min(0), max + change.by.max(0)),
            }
        }

        let versions = stored
            .get(&STOCK_KEY)
            .map(SiblingSet::versions)
            .unwrap_or_default();
        let stock = versions
            .iter()
            .find_map(GroupedVersion::number)
            .unwrap_or(0);
        if (min.max(0)..=max).contains(&stock) {
            return Ok(());
        }
        Err(violation(format!(
            "the stock is {stock}, but its changes add up to between {min} and {max}"
        )))
    }
}
