//! A workload's access to the cluster.

use meridian_causal::OpId;
use meridian_core::api::request::Request;
use meridian_core::catalog::{Keyspace, Mode};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, ClientEvent, Owner, Route};
use crate::cluster::event::Event;
use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, SEC};

/// Sends the requests of one workload, and sets its timers.
pub(crate) struct Port<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) owner: Owner,
}

/// A request with its route and its timing.
pub(crate) struct Call {
    /// The index of the sender among the clients of its workload.
    pub(crate) client: usize,
    pub(crate) node: usize,
    pub(crate) request: Request,
    pub(crate) route: Route,
    /// The time that the request needs to reach the node.
    pub(crate) delay_ns: u64,
    /// The timeout that the node is told.
    pub(crate) timeout_ns: u64,
    /// The time from sending until the client's own timeout.
    pub(crate) wait_ns: u64,
}

impl Call {
    pub(crate) fn new(
        client: usize,
        node: usize,
        request: impl Into<Request>,
        timeout_ns: u64,
    ) -> Self {
        Self {
            client,
            node,
            request: request.into(),
            route: Route::ByName,
            delay_ns: MS,
            timeout_ns,
            wait_ns: MS + timeout_ns,
        }
    }

    /// Marks a request that has the id of its keyspace, and that the node must not forward.
    pub(crate) fn direct(self) -> Self {
        Self {
            route: Route::Direct,
            ..self
        }
    }

    /// Marks a request that has the id of `keyspace`. A node in `zone` forwards it if that has only a mirror.
    pub(crate) fn for_keyspace(self, keyspace: &Keyspace, zone: usize) -> Self {
        let is_mirror =
            keyspace.policy.mode == Mode::Snapshot && keyspace.policy.home != Some(zone_id(zone));
        Self {
            route: if is_mirror {
                Route::ToHome
            } else {
                Route::Direct
            },
            ..self
        }
    }
}

impl Port<'_> {
    pub(crate) const fn now(&self) -> u64 {
        self.cluster.now()
    }

    /// Returns the timestamp for a new op id of a client in `zone`.
    pub(crate) fn stamp_ms(&self, zone: usize) -> u64 {
        let nodes = &self.cluster.nodes;
        let machine = nodes.get(nodes.first_in(zone));
        machine.map_or(0, |machine| machine.clock.stamp_ms(self.now()))
    }

    pub(crate) fn new_op_id(&self, zone: usize, rng: &mut SmallRng) -> OpId {
        OpId {
            stamp_ms: self.stamp_ms(zone),
            id: rng.random(),
        }
    }

    /// Returns a random zone that stores the keyspace, unless it is to be lost.
    pub(crate) fn pick_zone(&self, rng: &mut SmallRng) -> usize {
        let (mut zones, lost) = (
            self.cluster.keyspace().zones(),
            self.cluster.scenario.retirement,
        );
        zones.retain(|zone| {
            lost.is_none_or(|plan| plan.zone != *zone)
                && !self.cluster.nodes.in_zone(*zone).is_empty()
        });
        rng.pick(&zones).copied().unwrap_or(0)
    }

    pub(crate) fn pick_node(&self, zone: usize, rng: &mut SmallRng) -> usize {
        self.cluster.nodes.pick_in(zone, rng.index(60))
    }

    /// Counts a successful operation of an optional workload, for the report.
    pub(crate) fn count(&mut self, feature: &'static str) {
        *self.cluster.stats.features.entry(feature).or_default() += 1;
    }

    /// Sets a timer, whose number has a meaning only for the workload.
    pub(crate) fn wake_after(&mut self, delay_ns: u64, timer: usize) {
        self.schedule(delay_ns, ClientEvent::Timer(self.owner, timer));
    }

    /// Sends a request. The workload gets its timeout in any case, and its response unless that is lost.
    pub(crate) fn send(&mut self, call: Call) -> CallId {
        let id = self.cluster.next_call_id(self.owner, call.client);
        let arrival = ClientEvent::Request {
            node: call.node,
            id,
            timeout_ns: call.timeout_ns,
            request: Box::new(call.request),
            route: call.route,
        };

        self.schedule(call.delay_ns, arrival);
        self.schedule(call.wait_ns, ClientEvent::Outcome(id, Box::new(None)));
        id
    }

    /// Sends a random node a request whose result is read from the catalog instead of from its response.
    pub(crate) fn request_setting(&mut self, request: Request) {
        let node = self.cluster.wan.rng.index(self.cluster.nodes.len());
        self.send(Call::new(0, node, request, SEC));
    }

    fn schedule(&mut self, delay_ns: u64, event: ClientEvent) {
        self.cluster.queue.after(delay_ns, Event::Client(event));
    }
}
