//! Clients that increment a number by reading it and writing it back, and reserve their turn with the read. Some release their
//! reservation, and some abandon it.
//!
//! No two updates may store the same number (`reservations`), and every client must complete one after the faults.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_causal::{Content, OpId, SiblingSet};
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::KeyspaceId;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::request_translation::Target;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::{CheckerResult, Violation};

const NAME: &str = "reservations";
const CLIENTS: usize = 4;

/// An update in progress.
#[derive(Clone)]
struct Update {
    zone: usize,
    key: Bytes,
    op_id: OpId,
    pending: CallId,
    /// The number that is being written, once the read has returned.
    number: Option<u64>,
    /// The number of forced promotions before the keyspace of the last request.
    era: usize,
}

pub(super) struct Reservations {
    rng: SmallRng,
    clients: Vec<Option<Update>>,
    /// The key, the era and the number of each acknowledged update.
    stored: BTreeSet<(Bytes, usize, u64)>,
    /// The clients that have completed an update since the faults ended.
    finished: BTreeSet<usize>,
}

impl Reservations {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            clients: vec![None; CLIENTS * usize::from(scenario.has_feature(NAME))],
            stored: BTreeSet::new(),
            finished: BTreeSet::new(),
        }
    }

    /// Writes the next number, and returns the update unless the client gives it up.
    fn on_read(&mut self, port: &mut Port<'_>, update: Update, set: &SiblingSet) -> Option<Update> {
        let (client, node) = (
            update.pending.client(),
            port.pick_node(update.zone, &mut self.rng),
        );
        if !port.cluster.is_healing && self.rng.chance(0.2) {
            if self.rng.chance(0.5) {
                port.send(Call::new(
                    client,
                    node,
                    reserve(update.key, update.op_id, true),
                    SEC,
                ));
            }
            return None;
        }

        let values = set
            .siblings()
            .iter()
            .filter_map(|sibling| sibling.content.value());
        let numbers = values.filter_map(|value| str::from_utf8(value).ok()?.parse::<u64>().ok());
        let number = numbers.max().unwrap_or(0) + 1;
        let write = Write {
            keyspace: KeyspaceId::DEFAULT,
            key: update.key.clone(),
            content: Content::Value(number.to_string().into()),
            intent: WriteIntent::IfContext(set.read_context()),
            op_id: update.op_id,
            expires_at_ms: None,
        };
        Some(Update {
            pending: port.send(Call::new(client, node, write, 2 * SEC)),
            number: Some(number),
            ..update
        })
    }

    fn on_written(&mut self, port: &mut Port<'_>, update: Update) -> CheckerResult {
        port.count(NAME);
        self.finished
            .extend(port.cluster.is_healing.then(|| update.pending.client()));

        // A zone that has lost its only disk accepts writes before it has recovered the key.
        let is_wiped = port.cluster.observer.wiped_zones().contains(&update.zone);
        let (key, number) = (update.key, update.number.unwrap_or(0));
        if self.stored.insert((key.clone(), update.era, number)) || is_wiped {
            return Ok(());
        }
        Err(Violation::new(
            NAME,
            port.now(),
            format!("two updates of {key:?} have stored {number}"),
        ))
    }
}

impl Workload for Reservations {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            port.wake_after(self.rng.between(SEC, 3 * SEC), client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, client: usize) -> CheckerResult {
        let zone = port.pick_zone(&mut self.rng);
        let key_zone = if port.cluster.scenario.is_globally_consistent() {
            0
        } else {
            zone
        };
        let (key, op_id) = (
            Bytes::from(format!("n/turns/{key_zone}")),
            port.new_op_id(zone, &mut self.rng),
        );

        if let Some(update) = self
            .clients
            .get_mut(client)
            .filter(|_| !self.finished.contains(&client))
        {
            let node = port.pick_node(zone, &mut self.rng);
            let pending = port.send(Call::new(
                client,
                node,
                reserve(key.clone(), op_id, false),
                2 * SEC,
            ));
            *update = Some(Update {
                zone,
                key,
                op_id,
                pending,
                number: None,
                era: 0,
            });
        }
        Ok(())
    }

    fn on_arrival(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) -> bool {
        if let Some(Some(update)) = self.clients.get_mut(id.client())
            && update.pending == id
        {
            update.era = port.cluster.observer.lineage().era(target.keyspace);
        }
        true
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        let client = self.clients.get_mut(id.client());
        let Some(update) = client.and_then(|update| update.take_if(|update| update.pending == id))
        else {
            return Ok(());
        };

        let next = match outcome {
            Some(Ok(Response::Read(ReadResult::Key(set)))) => self.on_read(port, update, &set),
            Some(Ok(Response::Written(_))) => self.on_written(port, update).map(|()| None)?,
            Some(_) | None => None,
        };
        match self.clients.get_mut(id.client()).filter(|_| next.is_some()) {
            Some(update) => *update = next,
            None => port.wake_after(self.rng.between(10, 400) * MS, id.client()),
        }
        Ok(())
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        (self.finished.len() < self.clients.len())
            .then(|| "a client does not get its turn to update a key".to_owned())
    }
}

fn reserve(key: Bytes, op_id: OpId, releases: bool) -> Request {
    Request::from(Read {
        keyspace: KeyspaceId::DEFAULT,
        level: ReadLevel::Linearizable,
        query: Query::Reserving {
            key,
            is_stamped: false,
            op_id,
            releases,
        },
        session: None,
    })
}
