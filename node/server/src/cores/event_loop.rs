//! The event loop of a core thread. In each iteration, called a turn, it collects inputs, writes
//! one batch to the store and dispatches the outputs.
//!
//! The thread takes the queued inputs, up to a limit, and steps the core with each. The core then
//! writes one batch for all of its Raft groups. Unless logged entries are ready to be applied, the
//! thread checks its inbox again before the next turn, so that long-running work (such as catching
//! up with another zone) does not delay other requests for long.
//!
//! If the disk fills before the free space monitor notices, the thread stalls until space is
//! available (see `disk_full`). Any other failed write stops the node, and so does a core that
//! panics or is poisoned (disabled by an unrecoverable error).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::api::message_relay::PeerRoutes;
use meridian_core::api::store_validity::StoreValidity;
use meridian_core::catalog::Catalog;
use meridian_core::error::Error;
use meridian_core::ids::RequestId;
use meridian_core::{Core, CoreConfig, Input, Now, OpenError, Outputs, TurnBatch};
use meridian_storage::{Durability, Engine, StorageError};
use thiserror::Error as ThisError;

use super::heartbeat_replay::{LastHeartbeats, ThreadCpuTime, replay_during_long_turns};
use super::response_queue::ResponseTicket;
use super::{
    CoreContext, CoreSubmission, Cores, FailedRead, GetBatch, GetsReply, Inbox, InboxDepth,
    InboxItem,
};
use crate::limits::{TURN_BYTES_MAX, TURN_INPUTS_MAX};
use crate::links::Links;
use crate::support::log_limiter::LogLimiter;
use crate::usage::Phase;

/// The reason that the cores could not be started.
#[derive(Debug, ThisError)]
pub enum CoreStartError {
    /// A core could not open its store.
    #[error("cannot open the store for core thread {index}: {source}")]
    Open {
        /// Index of the core.
        index: u32,
        /// The underlying error.
        source: OpenError,
    },
    /// The operating system could not create a thread.
    #[error("cannot start core thread {index}: {source}")]
    Thread {
        /// Index of the core.
        index: u32,
        /// The underlying error.
        source: std::io::Error,
    },
}

/// One core and all of the state that its thread uses.
pub(super) struct CoreThread {
    pub(super) index: u64,
    pub(super) core: Core,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) inbox: Receiver<InboxItem>,
    pub(super) depth: Arc<InboxDepth>,
    /// The inboxes of the node's other cores, to which the first core broadcasts the catalog. This
    /// is empty except on the first core.
    pub(super) other_inboxes: Vec<Inbox>,
    /// The handle to all cores of the node, including this one. It is weak so that the threads exit
    /// when the last strong reference is dropped.
    pub(super) cores: Weak<Cores>,
    pub(super) context: Arc<CoreContext>,
    pub(super) links: Arc<Links>,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) catalog: Arc<Catalog>,
    pub(super) out: Outputs,
    /// Boxed, because every removal from the tree shifts its neighbours.
    pub(super) pending: BTreeMap<u64, Box<ResponseTicket>>,
    pub(super) pending_gets: BTreeMap<u64, GetsReply>,
    /// The number of range reads for other nodes whose results have not returned.
    pub(super) peer_reads: usize,
    /// Work that arrived during a disk-full stall and must be processed afterwards.
    pub(super) deferred: Vec<InboxItem>,
    /// Rate-limits log lines about damaged data, which every read of a damaged key would otherwise
    /// produce.
    pub(super) damage_log: LogLimiter,
    pub(super) heartbeats: Arc<LastHeartbeats>,
    next_id: u64,
    /// The id of the first request that has arrived since the last fsync.
    first_unsynced_id: u64,
    /// The start and the end of the last write with an fsync.
    last_fsync: (Instant, Instant),
    tick: Duration,
}

/// The amount of input that has been collected for one turn of the event loop.
#[derive(Clone, Copy, Debug, Default)]
struct TurnInputSize {
    inputs: usize,
    bytes: usize,
}

impl TurnInputSize {
    /// One input without a payload.
    const ONE: Self = Self {
        inputs: 1,
        bytes: 0,
    };

    fn add(&mut self, more: Self) {
        self.inputs += more.inputs;
        self.bytes += more.bytes;
    }

    const fn is_full(self) -> bool {
        self.inputs >= TURN_INPUTS_MAX || self.bytes >= TURN_BYTES_MAX
    }
}

/// Maximum number of consecutive turns before the core receives new inputs. The first turn writes
/// the Raft log, and the second applies the entries that this committed, if any, so that no
/// response waits for the disk twice.
const TURNS_MAX: usize = 2;

/// Whether the event loop continues or stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoopControl {
    Continue,
    Stop,
}

/// What a core thread does after it has written its batches and dispatched its outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextLoopAction {
    /// The core has nothing left to do, so the thread waits for work.
    Wait,
    /// The core may have more to do, so the thread checks its inbox without waiting and continues.
    Poll,
    Stop,
}

/// Opens one core for each entry of `configs` and starts its thread.
pub fn start(
    configs: Vec<CoreConfig>,
    engine: &Arc<dyn Engine>,
    context: &Arc<CoreContext>,
    links: &Arc<Links>,
) -> Result<(Arc<Cores>, Vec<JoinHandle<()>>), CoreStartError> {
    let mut inboxes = Vec::new();
    let mut threads = Vec::new();
    for config in configs {
        let (sender, receiver) = channel();
        let inbox = Inbox {
            sender,
            depth: Arc::default(),
        };
        threads.push(open(config, engine, context, links, receiver, &inbox)?);
        inboxes.push(inbox);
    }
    init_first_core(&mut threads, &inboxes);
    let cores = Arc::new(Cores {
        inboxes,
        context: Arc::clone(context),
    });
    for thread in &mut threads {
        thread.cores = Arc::downgrade(&cores);
    }
    let handles = threads.into_iter().map(spawn).collect::<Result<_, _>>()?;
    Ok((cores, handles))
}

fn open(
    config: CoreConfig,
    engine: &Arc<dyn Engine>,
    context: &Arc<CoreContext>,
    links: &Arc<Links>,
    receiver: Receiver<InboxItem>,
    inbox: &Inbox,
) -> Result<CoreThread, CoreStartError> {
    let index = config.core_index;
    let tick = Duration::from_millis(config.timing.tick_ms);
    let core = Core::open(config, Arc::clone(engine), context.cluster.clock.now())
        .map_err(|source| CoreStartError::Open { index, source })?;
    context
        .cluster
        .clock
        .observe_stamp(core.max_op_id_stamp_ms());
    Ok(CoreThread {
        index: u64::from(index),
        catalog: core.catalog(),
        core,
        engine: Arc::clone(engine),
        inbox: receiver,
        depth: Arc::clone(&inbox.depth),
        other_inboxes: Vec::new(),
        cores: Weak::new(),
        context: Arc::clone(context),
        links: Arc::clone(links),
        runtime: tokio::runtime::Handle::current(),
        out: Outputs::default(),
        pending: BTreeMap::new(),
        pending_gets: BTreeMap::new(),
        peer_reads: 0,
        deferred: Vec::new(),
        damage_log: LogLimiter::default(),
        heartbeats: Arc::default(),
        next_id: 0,
        first_unsynced_id: 0,
        last_fsync: (Instant::now(), Instant::now()),
        tick,
    })
}

/// Gives the first core the inboxes of the others, and publishes the state that it loaded from
/// disk, including the catalog.
fn init_first_core(threads: &mut [CoreThread], inboxes: &[Inbox]) {
    let Some(first) = threads.first_mut() else {
        return;
    };
    first.other_inboxes = inboxes.iter().skip(1).cloned().collect();
    first
        .context
        .status
        .store
        .set_validity(first.core.store_validity());
    // Publish the users before the catalog, so that no client is served with a permission that may
    // have been revoked.
    first.context.cluster.set_users(first.core.users());
    let catalog = Arc::clone(&first.catalog);
    if catalog.revision > 0 {
        first.publish_catalog(catalog);
    }
}

fn spawn(thread: CoreThread) -> Result<JoinHandle<()>, CoreStartError> {
    let index = thread.index.saturating_as::<u32>();
    std::thread::Builder::new()
        .name(format!("core-{index}"))
        .spawn(move || thread.run())
        .map_err(|source| CoreStartError::Thread { index, source })
}

impl Drop for CoreThread {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.context
                .status
                .store
                .record_failure(format!("core thread {} panicked", self.index));
        }
    }
}

impl CoreThread {
    fn run(mut self) {
        self.start_heartbeat_replay();

        let mut next_tick = Instant::now();
        let mut next = NextLoopAction::Wait;
        loop {
            let until = match next {
                NextLoopAction::Wait => self.next_wakeup(next_tick),
                NextLoopAction::Poll => Instant::now(),
                NextLoopAction::Stop => return,
            };
            self.depth.turns.fetch_add(1, Ordering::Relaxed);
            let flow = self.collect_inputs(until);
            if Instant::now() >= next_tick {
                // Read the bounds before the clock, so that a clock without bounds is the one that the
                // nodes agreed on.
                self.core
                    .set_clock_bounds(self.context.cluster.clock.bounds());
                self.core
                    .set_op_id_stamp(self.context.cluster.clock.stamp_ms());
                self.core.set_link_delays(self.links.delays());
                self.core
                    .set_keyspace_bytes(Arc::clone(&self.context.usage.sizes.borrow().quota_bytes));
                let now = self.context.cluster.clock.now();
                self.core.step(now, Input::Tick, &mut self.out);
                self.heartbeats.tick();
                next_tick = (next_tick + self.tick).max(Instant::now());
            }
            next = self.run_turns();
            while flow == LoopControl::Stop && next == NextLoopAction::Poll {
                next = self.run_turns();
            }
            if flow == LoopControl::Stop {
                return;
            }
        }
    }

    /// Must be called on the core's thread.
    fn start_heartbeat_replay(&self) {
        match ThreadCpuTime::of_current_thread() {
            Ok(cpu_time) => drop(self.runtime.spawn(replay_during_long_turns(
                Arc::clone(&self.heartbeats),
                Arc::clone(&self.depth),
                cpu_time,
                Arc::downgrade(&self.links),
            ))),
            Err(error) => {
                tracing::warn!(%error, "cannot read a core's CPU time from /proc, so very large writes may cause elections");
            }
        }
    }

    /// Returns when the thread must wake up: at the next timer tick, or earlier if the core has
    /// work that is due before then.
    fn next_wakeup(&self, next_tick: Instant) -> Instant {
        let Some(at_ns) = self.core.next_wakeup_ns() else {
            return next_tick;
        };
        let remaining_ns = at_ns.saturating_sub(self.context.cluster.clock.now().mono_ns);
        next_tick.min(Instant::now() + Duration::from_nanos(remaining_ns))
    }

    /// Waits for work until `until`, and then passes all queued work to the core, up to the limits
    /// for one event loop iteration.
    fn collect_inputs(&mut self, until: Instant) -> LoopControl {
        for work in std::mem::take(&mut self.deferred) {
            self.step_work(work);
        }
        let timeout = until.saturating_duration_since(Instant::now());
        let mut work = match self.inbox.recv_timeout(timeout) {
            Ok(work) => Some(work),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return LoopControl::Stop,
        };
        let mut collected = TurnInputSize::default();
        while let Some(next) = work {
            let Some(more) = self.step_work(next) else {
                return LoopControl::Stop;
            };
            collected.add(more);
            work = (!collected.is_full())
                .then(|| self.inbox.try_recv().ok())
                .flatten();
        }
        LoopControl::Continue
    }

    /// Steps the core with one work item and returns the item's size. Returns `None` if the thread
    /// must stop.
    fn step_work(&mut self, work: InboxItem) -> Option<TurnInputSize> {
        let now = self.context.cluster.clock.now();
        match work {
            InboxItem::Requests(submissions) => Some(self.step_requests(now, submissions)),
            InboxItem::Gets(batch) => Some(self.step_gets(now, batch)),
            InboxItem::Peer {
                from,
                messages,
                bytes,
            } => {
                self.depth.peer_bytes.fetch_sub(bytes, Ordering::Relaxed);
                let inputs = messages.len();
                for message in messages {
                    self.core
                        .step(now, Input::Peer { from, message }, &mut self.out);
                }
                Some(TurnInputSize { inputs, bytes })
            }
            InboxItem::ReadFailed(failed) => {
                self.step_failed_read(*failed);
                Some(TurnInputSize::ONE)
            }
            InboxItem::PeerRead(read, result) => {
                self.peer_reads -= 1;
                self.core
                    .step(now, Input::ReadFinished { read, result }, &mut self.out);
                Some(TurnInputSize::ONE)
            }
            InboxItem::Catalog(catalog) => {
                self.catalog = Arc::clone(&catalog);
                self.core.step(now, Input::Catalog(catalog), &mut self.out);
                Some(TurnInputSize::ONE)
            }
            InboxItem::StoreValidity(validity) => {
                let input = Input::StoreValidity(validity);
                self.core.step(now, input, &mut self.out);
                Some(TurnInputSize::ONE)
            }
            InboxItem::PeerRoutes(routes) => {
                self.core
                    .step(now, Input::PeerRoutes(routes), &mut self.out);
                Some(TurnInputSize::ONE)
            }
            InboxItem::StoreRolledBack => {
                self.core.step(now, Input::StoreRolledBack, &mut self.out);
                Some(TurnInputSize::ONE)
            }
            InboxItem::NodeCondition { node, condition } => {
                let input = Input::NodeCondition { node, condition };
                self.core.step(now, input, &mut self.out);
                Some(TurnInputSize::ONE)
            }
            InboxItem::PeerVersion { node, announcement } => {
                let input = Input::VersionAnnounced { node, announcement };
                self.core.step(now, input, &mut self.out);
                Some(TurnInputSize::ONE)
            }
            InboxItem::Stop => None,
        }
    }

    /// Passes a read that failed in the store back to the core, which decides how to respond.
    pub(super) fn step_failed_read(
        &mut self,
        FailedRead {
            ticket,
            read,
            error,
        }: FailedRead,
    ) {
        self.pending.insert(read.id.0, Box::new(ticket));
        let (read, result) = (Box::new(read), Box::new(Err(error)));
        let now = self.context.cluster.clock.now();
        self.core
            .step(now, Input::ReadFinished { read, result }, &mut self.out);
    }

    fn step_requests(&mut self, now: Now, submissions: Vec<CoreSubmission>) -> TurnInputSize {
        let inputs = submissions.len();
        let mut bytes = 0;
        self.depth.requests.fetch_sub(inputs, Ordering::Relaxed);
        let arrived = Instant::now();
        for submission in submissions {
            let request_bytes = submission.bytes();
            let CoreSubmission {
                request,
                mut ticket,
            } = submission;
            bytes += request_bytes;
            ticket.request_bytes = request_bytes;
            ticket.timer.overlap_fsync(self.last_fsync);
            ticket.timer.enter(Phase::Quorum, arrived);

            let id = self.next_id;
            self.next_id += 1;
            let deadline_ns = ticket.deadline_ns;
            self.pending.insert(id, Box::new(ticket));
            let id = RequestId(id);
            self.core.step(
                now,
                Input::Request {
                    id,
                    deadline_ns,
                    request,
                },
                &mut self.out,
            );
        }
        TurnInputSize { inputs, bytes }
    }

    fn step_gets(
        &mut self,
        now: Now,
        GetBatch {
            keyspace,
            gets,
            reply,
        }: GetBatch,
    ) -> TurnInputSize {
        let (id, inputs) = (RequestId(self.next_id), gets.len());
        self.next_id += 1;
        self.depth.requests.fetch_sub(inputs, Ordering::Relaxed);

        self.pending_gets.insert(id.0, reply);
        self.core
            .step(now, Input::Gets { id, keyspace, gets }, &mut self.out);
        TurnInputSize { inputs, bytes: 0 }
    }

    /// Runs up to `TURNS_MAX` turns of the event loop. Each turn writes the core's pending changes
    /// to the store as one batch, and dispatches its outputs.
    fn run_turns(&mut self) -> NextLoopAction {
        for _ in 0..TURNS_MAX {
            let now = self.context.cluster.clock.now();
            let Some(turn) = self.core.turn(now, &mut self.out) else {
                if self.core.is_poisoned() {
                    self.stop_node(format!(
                        "core thread {} could not apply a Raft log entry",
                        self.index
                    ));
                    return NextLoopAction::Stop;
                }
                self.deliver_all();
                return NextLoopAction::Wait;
            };
            self.record_waits();
            self.deliver_messages();
            if self.write_turn(turn) == LoopControl::Stop {
                return NextLoopAction::Stop;
            }
            self.core
                .on_batch_written(self.context.cluster.clock.now(), &mut self.out);
            self.context
                .cluster
                .clock
                .observe_stamp(self.core.max_op_id_stamp_ms());
            self.deliver_all();
            if !self.core.has_entries_to_apply() {
                break;
            }
        }
        NextLoopAction::Poll
    }

    fn write_turn(&mut self, turn: TurnBatch) -> LoopControl {
        let TurnBatch { batch, durability } = turn;
        let started = Instant::now();
        let bytes = batch.size_bytes();
        let mut outcome = self.engine.write(&batch, durability);
        if let Err(StorageError::DiskFull { .. }) = outcome {
            outcome = self.retry_until_space_is_free(&batch, durability);
        }
        match outcome {
            Ok(()) => {
                self.context
                    .metrics
                    .record_write(started.elapsed(), bytes, durability);
                if durability == Durability::Synced {
                    self.record_fsync(started);
                }
                let changed = std::mem::take(&mut self.out.changed);
                self.context
                    .change_notifier
                    .notify_written(&changed, &batch);
                LoopControl::Continue
            }
            Err(error) => self.handle_write_failure(&error),
        }
    }

    pub(super) fn take_ticket(&mut self, id: u64) -> Option<ResponseTicket> {
        self.pending.remove(&id).map(|ticket| *ticket)
    }

    /// Attributes an fsync to the requests for which it is the first. Later ones overlap with the wait for a
    /// quorum, and on a busy core would hide that a distant zone takes the time.
    fn record_fsync(&mut self, started: Instant) {
        self.last_fsync = (started, Instant::now());
        let first = std::mem::replace(&mut self.first_unsynced_id, self.next_id);
        for (_, ticket) in self.pending.range_mut(first..) {
            ticket.timer.overlap_fsync(self.last_fsync);
        }
    }

    /// Handles a write that failed with an unknown outcome: fails all pending requests and stops
    /// the node.
    fn handle_write_failure(&mut self, error: &StorageError) -> LoopControl {
        tracing::error!(core = self.index, %error, "a write to the store failed; stopping the node");
        self.core
            .on_write_failed(self.context.cluster.clock.now(), &mut self.out);
        self.stop_node(format!("a write to the store failed: {error}"));
        LoopControl::Stop
    }

    /// Fails all pending requests after an unrecoverable error in this core, and ends the process
    /// with exit code 1.
    fn stop_node(&mut self, reason: String) {
        self.out.messages.clear();
        self.out.reads.clear();
        self.out.peer_reads.clear();
        // The last error is the cause of the stop, so reset the rate limiter to ensure that it is
        // logged.
        self.damage_log = LogLimiter::default();
        self.deliver_all();
        for ticket in std::mem::take(&mut self.pending)
            .into_values()
            .map(|ticket| *ticket)
        {
            self.fail_request(ticket, Error::Poisoned);
        }
        self.context.status.store.record_failure(reason);
    }

    /// Reports to the other cores and the services whether this node's store is the one that the
    /// cluster has on record for it.
    pub(super) fn publish_store_validity(&self, validity: StoreValidity) {
        for other in &self.other_inboxes {
            drop(other.send(InboxItem::StoreValidity(validity)));
        }
        self.context.status.store.set_validity(validity);
    }

    /// Sends the routes to unreachable nodes to the other cores.
    pub(super) fn publish_peer_routes(&self, routes: &Arc<PeerRoutes>) {
        self.context
            .cluster
            .reachability
            .set_relayed(|node| routes.relays.contains_key(&node));
        for other in &self.other_inboxes {
            drop(other.send(InboxItem::PeerRoutes(Arc::clone(routes))));
        }
    }

    /// Notifies the other cores that the node's store was rolled back to an old copy.
    pub(super) fn publish_rollback(&self) {
        for other in &self.other_inboxes {
            drop(other.send(InboxItem::StoreRolledBack));
        }
    }

    /// Publishes the catalog to the other cores, the links to peers and the services. Only the
    /// first core does this.
    pub(super) fn publish_catalog(&self, catalog: Arc<Catalog>) {
        if self.index > 0 {
            return;
        }
        for other in &self.other_inboxes {
            // A core thread that has exited does not need the catalog.
            drop(other.send(InboxItem::Catalog(Arc::clone(&catalog))));
        }
        self.links.apply_catalog(&catalog);
        self.context.publish_catalog(&catalog);
    }
}
