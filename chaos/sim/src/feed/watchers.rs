//! Watchers of the whole keyspace. Each reads one page at a time, often stops in the middle of it, and moves to another
//! node at random or after a failure. The first two sleep from their start until the writes end. Those that ask for
//! states keep a copy of the keyspace.

use meridian_core::api::feed::FeedCursor;
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use meridian_core::api::watch::{ChangesRequest, WatchResult};
use meridian_core::config::FeedBugs;
use meridian_core::ids::GroupId;
use rand::rngs::SmallRng;

use super::contents::{Contents, KEYSPACE, STEP_NS};
use super::watcher::Watcher;
use crate::cluster::client_events::CallId;
use crate::cluster::client_events::Outcome;
use crate::rng::{MS, RandomDraws};
use crate::scenario::Topology;
use crate::simulation::REQUEST_TIMEOUT_NS;
use crate::violation::CheckerResult;
use crate::workloads::port::{Call, Port};
use crate::workloads::workload::Workload;

const WATCHERS: usize = 6;
const SLEEPING_WATCHERS: usize = 2;

pub(super) struct Watchers {
    rng: SmallRng,
    topology: Topology,
    bugs: FeedBugs,
    pub(super) all: Vec<Watcher>,
    /// Whether the watchers no longer pause.
    pub(super) is_draining: bool,
}

impl Watchers {
    /// Creates the watchers. Only those with states receive every write if the keyspace `may_hide_losers`.
    pub(super) fn new(
        rng: SmallRng,
        topology: Topology,
        bugs: FeedBugs,
        may_hide_losers: bool,
    ) -> Self {
        let watcher = |index: usize| Watcher {
            copy: (may_hide_losers || !index.is_multiple_of(2)).then(Contents::new),
            ..Watcher::default()
        };
        let all = (0..WATCHERS).map(watcher).collect();
        Self {
            rng,
            topology,
            bugs,
            all,
            is_draining: false,
        }
    }

    pub(super) fn have_started(&self) -> bool {
        self.all.iter().all(Watcher::has_started)
    }

    fn receive(
        &mut self,
        index: usize,
        watcher: &mut Watcher,
        port: &mut Port<'_>,
        (group, response): (GroupId, Outcome),
    ) {
        let is_pausing = !self.is_draining && self.rng.chance(0.002);
        let pause_ms = if is_pausing {
            self.rng.between(500, 8_000)
        } else {
            0
        };
        (watcher.pending, watcher.wake_ns) = (None, port.now() + pause_ms * MS);

        let mut is_served = false;
        if let Some(Ok(Response::Read(ReadResult::Changes(result)))) = response {
            is_served = matches!(result, WatchResult::Page { .. } | WatchResult::Events(_));
            match result {
                WatchResult::Page { through, .. } => {
                    watcher.advance(group, FeedCursor::at(group, through).into());
                }
                WatchResult::Events(page) => {
                    let taken = self.rng.chance(0.3).then(|| 1 + self.rng.index(4));
                    watcher.consume(group, *page, taken);
                }
                WatchResult::Compacted(_) => {
                    port.cluster
                        .note(format_args!("watcher {index} finds a gap in {group}"));
                    watcher.gaps.insert(self.topology.zone_of(watcher.node));
                }
                WatchResult::NoReplica | WatchResult::Feed(_) | WatchResult::Inheritance(_) => {}
            }
        }
        if !is_served || (watcher.has_started() && self.rng.chance(0.03)) {
            self.move_on(watcher);
        }
    }

    /// A watch that has not started yet stays in the first zone, because it has only change numbers.
    fn move_on(&mut self, watcher: &mut Watcher) {
        let nodes = if watcher.has_started() {
            self.topology.nodes()
        } else {
            self.topology.nodes_of(0).len()
        };
        watcher.node = self.rng.index(nodes);
    }

    fn send(&mut self, index: usize, watcher: &mut Watcher, port: &mut Port<'_>) {
        let (node, zone) = (watcher.node, self.topology.zone_of(watcher.node));
        let Some(mut query) = port
            .cluster
            .nodes
            .catalog_of(node)
            .and_then(|catalog| watcher.next_query(&catalog, KEYSPACE, zone))
        else {
            self.move_on(watcher);
            return;
        };
        if let ChangesRequest::Events(request) = &mut query.request {
            self.bugs.corrupt(query.group, &mut request.after);
        }

        let group = query.group;
        let read = Read {
            keyspace: group.keyspace,
            level: ReadLevel::Eventual,
            query: Query::Changes(Box::new(query)),
            session: None,
        };
        let call = Call {
            wait_ns: REQUEST_TIMEOUT_NS / 4,
            ..Call::new(index, node, read, REQUEST_TIMEOUT_NS)
        };
        watcher.pending = Some((port.send(call.direct()), group));
    }
}

impl Workload for Watchers {
    fn start(&mut self, port: &mut Port<'_>) {
        port.wake_after(STEP_NS, 0);
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        port.wake_after(STEP_NS, 0);
        let mut all = std::mem::take(&mut self.all);
        for (index, watcher) in all.iter_mut().enumerate() {
            let is_offline =
                index < SLEEPING_WATCHERS && watcher.has_started() && !self.is_draining;
            if !is_offline && watcher.pending.is_none() && port.now() >= watcher.wake_ns {
                self.send(index, watcher, port);
            }
        }
        self.all = all;
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        let mut all = std::mem::take(&mut self.all);
        if let Some(watcher) = all.get_mut(id.client())
            && let Some((_, group)) = watcher.pending.filter(|(pending, _)| *pending == id)
        {
            self.receive(id.client(), watcher, port, (group, outcome));
        }
        self.all = all;
        Ok(())
    }
}
