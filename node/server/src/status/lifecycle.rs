//! The stages of a node's life, from its bootstrap to its shutdown.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::watch;

/// How far the node's startup and shutdown have come, and the requests that a shutdown waits for.
#[derive(Debug, Default)]
pub struct Lifecycle {
    /// Whether the node started with an empty store and `run::bootstrap` has not admitted clients
    /// yet.
    bootstrapping: AtomicBool,
    /// Whether the node's replicas have caught up with their groups since the node started.
    caught_up: AtomicBool,
    draining: AtomicBool,
    /// Whether an operator is about to restart the node.
    restart_pending: AtomicBool,
    /// Whether clients' gRPC streams should close once all their requests have received a response.
    /// It is set during shutdown.
    closing: watch::Sender<bool>,
    /// The number of requests that were submitted to the core threads and have no response yet.
    in_flight: AtomicUsize,
}

impl Lifecycle {
    /// Keeps clients out while a new cluster is being set up.
    pub fn begin_bootstrap(&self) {
        self.bootstrapping.store(true, Ordering::Release);
    }

    /// Admits clients after a bootstrap.
    pub fn end_bootstrap(&self) {
        self.bootstrapping.store(false, Ordering::Release);
    }

    /// Returns whether clients are kept out for a bootstrap.
    pub fn is_bootstrapping(&self) -> bool {
        self.bootstrapping.load(Ordering::Acquire)
    }

    pub(crate) fn mark_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// Begins the shutdown, after which new requests are rejected.
    pub fn start_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns whether the shutdown has begun.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Makes the node ineligible to be a Raft leader until it restarts. The node keeps serving
    /// requests.
    pub(crate) fn prepare_restart(&self) {
        self.restart_pending.store(true, Ordering::Release);
    }

    /// Returns whether the node is shutting down, or is about to be restarted.
    pub(super) fn is_stopping(&self) -> bool {
        self.is_draining() || self.restart_pending.load(Ordering::Acquire)
    }

    /// Signals clients' gRPC streams to close once their pending requests have completed.
    pub fn close_streams(&self) {
        self.closing.send_replace(true);
    }

    pub(crate) fn watch_closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Counts requests that a shutdown must wait for.
    pub fn add_in_flight(&self, requests: usize) {
        self.in_flight.fetch_add(requests, Ordering::Relaxed);
    }

    /// Stops counting requests that have their responses.
    pub fn remove_in_flight(&self, requests: usize) {
        self.in_flight.fetch_sub(requests, Ordering::Relaxed);
    }

    /// Returns the number of requests that were submitted to the core threads and have no response
    /// yet.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }
}
