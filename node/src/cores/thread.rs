//! The event loop of a core thread: it collects inputs, writes one batch and dispatches the
//! outputs.
//!
//! The thread takes the queued inputs, up to a limit, and steps the core with each. The core then
//! writes one batch for all of its groups. Unless logged entries are ready to be applied, the
//! thread checks its inbox again before the next turn, so that long-running work (such as catching
//! up with another zone) does not delay other requests for long.
//!
//! If the disk fills before the free space monitor notices, the thread stalls until space is
//! available (see `disk_full`). Any other failed write stops the node, and so does a core that is
//! poisoned or panics.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use meridian_core::api::clearance::Clearance;
use meridian_core::api::detour::Detours;
use meridian_core::catalog::Catalog;
use meridian_core::error::Error;
use meridian_core::ids::RequestId;
use meridian_core::{Core, CoreConfig, Input, Now, OpenError, Outputs, Turn};
use meridian_storage::{Engine, StorageError};
use thiserror::Error as ThisError;

use super::replies::Ticket;
use super::{Cores, Depth, FailedRead, Inbox, Submission, Work};
use crate::limits::{TURN_BYTES_MAX, TURN_INPUTS_MAX};
use crate::links::Links;
use crate::links::log_limit::LogLimit;
use crate::shared::Shared;

/// The reason that the cores could not be started.
#[derive(Debug, ThisError)]
pub enum StartError {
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
    pub(super) inbox: Receiver<Work>,
    pub(super) depth: Arc<Depth>,
    /// The inboxes of the node's other cores, to which the catalog is broadcast. This is empty
    /// except on the first core.
    pub(super) others: Vec<Inbox>,
    /// The handle to all cores of the node, including this one. It is weak so that the threads exit
    /// when the last strong reference is dropped.
    pub(super) cores: Weak<Cores>,
    pub(super) shared: Arc<Shared>,
    pub(super) links: Arc<Links>,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) catalog: Arc<Catalog>,
    pub(super) out: Outputs,
    pub(super) waiting: BTreeMap<u64, Ticket>,
    /// Work that arrived during a disk-full stall and must be processed afterwards.
    pub(super) deferred: Vec<Work>,
    /// Rate-limits log lines about damaged data, which every read of a damaged key would otherwise
    /// produce.
    pub(super) damage_log: LogLimit,
    next_id: u64,
    tick: Duration,
}

/// The amount of input that has been collected for a turn.
#[derive(Clone, Copy, Debug, Default)]
struct Taken {
    inputs: usize,
    bytes: usize,
}

impl Taken {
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
/// the log, and the second applies the entries that this committed, if any, so that no response
/// waits for the disk twice.
const TURNS_MAX: usize = 2;

/// Whether the event loop continues or stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Go,
    Stop,
}

/// The event loop's next action after a series of turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// The core has nothing left to do, so the thread waits for work.
    Rest,
    /// The core may have more to do, so the thread checks its inbox without waiting and continues.
    Again,
    Stop,
}

/// Opens one core for each entry of `configs` and starts its thread.
pub(crate) fn start(
    configs: Vec<CoreConfig>,
    engine: &Arc<dyn Engine>,
    shared: &Arc<Shared>,
    links: &Arc<Links>,
) -> Result<(Arc<Cores>, Vec<JoinHandle<()>>), StartError> {
    let mut inboxes = Vec::new();
    let mut threads = Vec::new();
    for config in configs {
        let (sender, receiver) = channel();
        let inbox = Inbox {
            sender,
            depth: Arc::default(),
        };
        threads.push(open(config, engine, shared, links, receiver, &inbox)?);
        inboxes.push(inbox);
    }
    introduce(&mut threads, &inboxes);
    let cores = Arc::new(Cores {
        inboxes,
        shared: Arc::clone(shared),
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
    shared: &Arc<Shared>,
    links: &Arc<Links>,
    receiver: Receiver<Work>,
    inbox: &Inbox,
) -> Result<CoreThread, StartError> {
    let index = config.core_index;
    let tick = Duration::from_millis(config.timing.tick_ms);
    let core = Core::open(config, Arc::clone(engine), shared.clock.now())
        .map_err(|source| StartError::Open { index, source })?;
    shared.clock.saw_stamp(core.stamp_ms());
    Ok(CoreThread {
        index: u64::from(index),
        catalog: core.catalog(),
        core,
        engine: Arc::clone(engine),
        inbox: receiver,
        depth: Arc::clone(&inbox.depth),
        others: Vec::new(),
        cores: Weak::new(),
        shared: Arc::clone(shared),
        links: Arc::clone(links),
        runtime: tokio::runtime::Handle::current(),
        out: Outputs::default(),
        waiting: BTreeMap::new(),
        deferred: Vec::new(),
        damage_log: LogLimit::default(),
        next_id: 0,
        tick,
    })
}

/// Gives the first core the inboxes of the others, and publishes the state that it loaded from
/// disk, including the catalog.
fn introduce(threads: &mut [CoreThread], inboxes: &[Inbox]) {
    let Some(first) = threads.first_mut() else {
        return;
    };
    first.others = inboxes.iter().skip(1).cloned().collect();
    first.shared.learn_clearance(first.core.clearance());
    // Publish the users before the catalog, so that no client is served with a permission that may
    // have been revoked.
    first.shared.learn_users(first.core.users());
    let catalog = Arc::clone(&first.catalog);
    if catalog.revision > 0 {
        first.share_catalog(catalog);
    }
}

fn spawn(thread: CoreThread) -> Result<JoinHandle<()>, StartError> {
    let index = u32::try_from(thread.index).unwrap_or(u32::MAX);
    std::thread::Builder::new()
        .name(format!("core-{index}"))
        .spawn(move || thread.run())
        .map_err(|source| StartError::Thread { index, source })
}

impl Drop for CoreThread {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared
                .poison(format!("core thread {} panicked", self.index));
        }
    }
}

impl CoreThread {
    fn run(mut self) {
        let mut next_tick = Instant::now();
        let mut next = Next::Rest;
        loop {
            let until = match next {
                Next::Rest => self.wakes_at(next_tick),
                Next::Again => Instant::now(),
                Next::Stop => return,
            };
            let flow = self.gather(until);
            if Instant::now() >= next_tick {
                // Check the certainty before reading the clock, so that a clock reported as certain
                // is the one that the nodes agreed on.
                self.core.clock_is_certain(self.shared.clock.is_certain());
                self.core.stamps_are(self.shared.clock.stamp_ms());
                let now = self.shared.clock.now();
                self.core.step(now, Input::Tick, &mut self.out);
                next_tick = (next_tick + self.tick).max(Instant::now());
            }
            next = self.take_turns();
            while flow == Flow::Stop && next == Next::Again {
                next = self.take_turns();
            }
            if flow == Flow::Stop {
                return;
            }
        }
    }

    /// Returns when the thread must wake up: at the next tick, or earlier if the core needs a turn.
    fn wakes_at(&self, next_tick: Instant) -> Instant {
        let Some(at_ns) = self.core.wakes_at_ns() else {
            return next_tick;
        };
        let left = at_ns.saturating_sub(self.shared.clock.now().mono_ns);
        next_tick.min(Instant::now() + Duration::from_nanos(left))
    }

    /// Waits for work until `until`, and then steps the core with all queued work, up to the limits
    /// of one turn.
    fn gather(&mut self, until: Instant) -> Flow {
        for work in std::mem::take(&mut self.deferred) {
            self.step_work(work);
        }
        let timeout = until.saturating_duration_since(Instant::now());
        let mut work = match self.inbox.recv_timeout(timeout) {
            Ok(work) => Some(work),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return Flow::Stop,
        };
        let mut taken = Taken::default();
        while let Some(next) = work {
            let Some(more) = self.step_work(next) else {
                return Flow::Stop;
            };
            taken.add(more);
            work = (!taken.is_full())
                .then(|| self.inbox.try_recv().ok())
                .flatten();
        }
        Flow::Go
    }

    /// Steps the core with one work item and returns the item's size. Returns `None` if the thread
    /// must stop.
    fn step_work(&mut self, work: Work) -> Option<Taken> {
        let now = self.shared.clock.now();
        match work {
            Work::Requests(part) => Some(self.step_requests(now, part)),
            Work::Peer {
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
                Some(Taken { inputs, bytes })
            }
            Work::ReadFailed(failed) => {
                self.step_failed_read(*failed);
                Some(Taken::ONE)
            }
            Work::Catalog(catalog) => {
                self.catalog = Arc::clone(&catalog);
                self.core.step(now, Input::Catalog(catalog), &mut self.out);
                Some(Taken::ONE)
            }
            Work::Clearance(clearance) => {
                let input = Input::Clearance(clearance);
                self.core.step(now, input, &mut self.out);
                Some(Taken::ONE)
            }
            Work::Detours(detours) => {
                self.core.step(now, Input::Detours(detours), &mut self.out);
                Some(Taken::ONE)
            }
            Work::OldCopy => {
                self.core.step(now, Input::OldCopy, &mut self.out);
                Some(Taken::ONE)
            }
            Work::Fitness { node, fitness } => {
                let input = Input::Fitness { node, fitness };
                self.core.step(now, input, &mut self.out);
                Some(Taken::ONE)
            }
            Work::Announced { node, said } => {
                let input = Input::Announced { node, said };
                self.core.step(now, input, &mut self.out);
                Some(Taken::ONE)
            }
            Work::Stop => None,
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
        self.waiting.insert(read.id.0, ticket);
        let read = Box::new(read);
        let now = self.shared.clock.now();
        self.core
            .step(now, Input::ReadFailed { read, error }, &mut self.out);
    }

    fn step_requests(&mut self, now: Now, part: Vec<Submission>) -> Taken {
        let inputs = part.len();
        let mut bytes = 0;
        self.depth.requests.fetch_sub(inputs, Ordering::Relaxed);
        for submission in part {
            bytes += submission.bytes();
            let Submission { request, ticket } = submission;
            let id = self.next_id;
            self.next_id += 1;
            let deadline_ns = ticket.deadline_ns;
            self.waiting.insert(id, ticket);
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
        Taken { inputs, bytes }
    }

    /// Runs up to `TURNS_MAX` turns. Each turn writes the core's batch and dispatches its outputs.
    fn take_turns(&mut self) -> Next {
        for _ in 0..TURNS_MAX {
            let now = self.shared.clock.now();
            let Some(turn) = self.core.turn(now, &mut self.out) else {
                if self.core.is_poisoned() {
                    self.stop_node(format!(
                        "core thread {} could not apply a Raft log entry",
                        self.index
                    ));
                    return Next::Stop;
                }
                self.deliver_all();
                return Next::Rest;
            };
            self.deliver_messages();
            if self.write(turn) == Flow::Stop {
                return Next::Stop;
            }
            self.core.wrote(self.shared.clock.now(), &mut self.out);
            self.shared.clock.saw_stamp(self.core.stamp_ms());
            self.deliver_all();
            if !self.core.has_committed() {
                break;
            }
        }
        Next::Again
    }

    fn write(&mut self, turn: Turn) -> Flow {
        let Turn { batch, durability } = turn;
        let began = Instant::now();
        let bytes = batch.size_bytes();
        let mut outcome = self.engine.write(&batch, durability);
        if let Err(StorageError::DiskFull { .. }) = outcome {
            outcome = self.wait_for_room(&batch, durability);
        }
        match outcome {
            Ok(()) => {
                self.shared
                    .metrics
                    .wrote(began.elapsed(), bytes, durability);
                Flow::Go
            }
            Err(error) => self.fail(&error),
        }
    }

    /// Handles a write that failed with an unknown outcome: fails all pending requests and stops
    /// the node.
    fn fail(&mut self, error: &StorageError) -> Flow {
        tracing::error!(core = self.index, %error, "a write to the store failed; stopping the node");
        self.core.failed(self.shared.clock.now(), &mut self.out);
        self.stop_node(format!("a write to the store failed: {error}"));
        Flow::Stop
    }

    /// Fails all pending requests of a poisoned core, and ends the process with exit code 1.
    fn stop_node(&mut self, reason: String) {
        self.out.messages.clear();
        self.out.reads.clear();
        // The last error is the cause of the stop, so reset the rate limiter to ensure that it is
        // logged.
        self.damage_log = LogLimit::default();
        self.deliver_all();
        for ticket in std::mem::take(&mut self.waiting).into_values() {
            self.answer(ticket, Error::Poisoned);
        }
        self.shared.poison(reason);
    }

    /// Publishes the store's validity to the other cores and the services.
    pub(super) fn share_clearance(&self, clearance: Clearance) {
        for other in &self.others {
            drop(other.send(Work::Clearance(clearance)));
        }
        self.shared.learn_clearance(clearance);
    }

    /// Sends the relay routes to the other cores.
    pub(super) fn share_detours(&self, detours: &Arc<Detours>) {
        for other in &self.others {
            drop(other.send(Work::Detours(Arc::clone(detours))));
        }
    }

    /// Notifies the other cores that the node's store was rolled back to an old copy.
    pub(super) fn share_old_copy(&self) {
        for other in &self.others {
            drop(other.send(Work::OldCopy));
        }
    }

    /// Publishes the catalog to the other cores, the links and the services. Only the first core
    /// does this.
    pub(super) fn share_catalog(&self, catalog: Arc<Catalog>) {
        if self.index > 0 {
            return;
        }
        for other in &self.others {
            // A core thread that has exited does not need the catalog.
            drop(other.send(Work::Catalog(Arc::clone(&catalog))));
        }
        self.links.learn(&catalog);
        self.shared.learn_catalog(catalog);
    }
}
