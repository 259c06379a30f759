//! Whether the node may serve requests from its store.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use tokio::sync::watch;

use crate::config::NodeConfig;

/// The validity of the store, its damaged records, and the failure that stops the node.
#[derive(Debug)]
pub struct StoreStatus {
    /// The result of checking that this node's store is the one that the cluster has on record, and
    /// not an outdated copy. The node serves requests only from a valid store.
    validity: watch::Sender<StoreValidity>,
    failure: watch::Sender<Option<String>>,
    /// The number of stored records whose value is known to be corrupted on disk.
    damaged_records: AtomicUsize,
    /// The path of the data directory, for error messages.
    data_dir: PathBuf,
    node_name: String,
}

impl StoreStatus {
    pub(super) fn new(config: &NodeConfig) -> Self {
        Self {
            validity: watch::Sender::default(),
            failure: watch::Sender::new(None),
            damaged_records: AtomicUsize::new(0),
            data_dir: config.data.clone(),
            node_name: config.node.name.clone(),
        }
    }

    pub(crate) fn set_validity(&self, validity: StoreValidity) {
        self.validity.send_replace(validity);
        if let Some(reason) = self.invalid_reason()
            && validity != StoreValidity::Checking
        {
            tracing::error!("not serving requests: {reason}");
        }
    }

    /// Subscribes to the result of checking that this node's store is the one that the cluster has
    /// on record, and not an outdated copy.
    pub fn watch_validity(&self) -> watch::Receiver<StoreValidity> {
        self.validity.subscribe()
    }

    /// Returns why the node may not serve requests from its store, or `None` if it may. The store
    /// may be an outdated copy, may still be being checked, or may belong to a node that was
    /// removed.
    pub fn invalid_reason(&self) -> Option<String> {
        let (dir, node) = (self.data_dir.display(), &self.node_name);
        match *self.validity.borrow() {
            StoreValidity::Valid => None,
            StoreValidity::Checking => Some(
                "the node is checking with its peers that its data directory is not an outdated copy"
                    .to_owned(),
            ),
            StoreValidity::Rejected(StoreRejection::Replaced) => Some(format!(
                "{dir} is an outdated data directory of node {node}: the cluster has seen this node run with a newer one. Stop \
                 {node}, then restore the newer directory or start with an empty one"
            )),
            StoreValidity::Rejected(StoreRejection::Rebuilding) => Some(format!(
                "node {node} is sending its last writes to another zone, and will then be rebuilt"
            )),
            StoreValidity::Rejected(StoreRejection::Removed) => Some(format!(
                "node {node} was removed from the cluster. To add it again, run kv node add {node} --in ZONE --addr HOST:PORT \
                 --peer-addr HOST:PORT, then start it with --join and an empty data directory"
            )),
        }
    }

    /// Records that the store has failed, which makes the node exit with an error. Only the first
    /// reason is kept.
    pub(crate) fn record_failure(&self, reason: String) {
        self.failure.send_if_modified(|current| {
            let is_first = current.is_none();
            if is_first {
                *current = Some(reason);
            }
            is_first
        });
    }

    /// Returns the reason why the store has failed, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Subscribes to fatal failures of the store. The value is `None` until a failure occurs, and
    /// then its reason.
    pub fn watch_failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    pub(crate) fn set_damaged_records(&self, count: usize) {
        self.damaged_records.store(count, Ordering::Release);
    }

    /// Returns the number of stored records whose value is known to be corrupted on disk.
    pub(crate) fn damaged_records(&self) -> usize {
        self.damaged_records.load(Ordering::Acquire)
    }
}
