//! Decides whether this node may serve from its store, or whether the cluster has replaced that
//! store with another one.
//!
//! A node that returns with an empty disk gets a new store generation, which counts its disk
//! replacements (`bootstrap`). If its old disk is then put back, the node has the complete store of
//! a member. Groups in that store that need no other node's vote would serve outdated data. So a
//! node that starts with an existing store queries all other nodes for the store that is
//! registered, and starts serving once
//!
//! * every other node has responded, or
//! * a timeout has passed and no node has reported a different store. The node may be partitioned,
//!   and an `async` zone must keep serving during a partition.
//!
//! The node keeps querying for as long as it runs, because its store may have been replaced during
//! a partition. It stops serving immediately and permanently if any peer, or its own catalog, has a
//! later store registered.
//!
//! This check is not a lock. A store that no node can reach keeps serving, and its replacement may
//! be serving elsewhere at the same time.
//!
//! A rejected store keeps running its groups, so that other zones can fetch the writes that only it
//! has through normal replication.

use std::collections::BTreeSet;

use crate::api::peer_message::AdmissionMessage;
use crate::api::request::{LocalRequest, Request, ShardRequest};
use crate::api::request_origin::RequestOrigin;
use crate::api::store_validity::{StoreRejection, StoreValidity};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::ids::{NodeId, StoreGeneration};
use crate::membership::Membership;
use crate::membership::bootstrap::{BootstrapContext, HELLO_INTERVAL_MS, StoreBootstrap};
use crate::node_context::NodeContext;
use crate::store::keys::{NodeIdentity, StoreRejectionKey};
use crate::time::Now;
use crate::tracker::RequestTracker;

/// Interval between heartbeats (hellos) at startup, while the node waits for its peers to confirm
/// its store before it serves clients.
const CHECK_INTERVAL_MS: u64 = 100;

/// Interval between rounds of heartbeats while the node is serving. A peer that does not respond
/// becomes unreachable (`reachability`).
const RECHECK_INTERVAL_MS: u64 = 1_000;

/// Whether this node's store is the one that a peer's catalog lists for the node, according to the
/// peer's response to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreRegistration {
    /// The store is registered in the peer's catalog.
    Registered,
    /// The peer's catalog has no store for the node, or only an earlier one.
    Unknown,
    /// Another store has replaced this one.
    Replaced,
}

/// Determines from a peer's response whether this node's store is still the registered one. `own`
/// is the store's generation: the number of times that the node's disk had been replaced when the
/// store was admitted.
///
/// `admitted` is set if the peer's catalog has this store. `replacement` is the node's generation
/// if that catalog has a different store.
pub(super) fn store_registration(
    own: StoreGeneration,
    admitted: Option<StoreGeneration>,
    replacement: Option<StoreGeneration>,
) -> StoreRegistration {
    match (admitted, replacement) {
        // Zones that a quorum recovery had left behind admitted this store before the survivors did,
        // so it has their history.
        (Some(generation), _) if generation > own => StoreRegistration::Replaced,
        (Some(_), _) => StoreRegistration::Registered,
        // The peer's catalog is outdated.
        (None, Some(other)) if other < own => StoreRegistration::Unknown,
        (None, Some(_)) => StoreRegistration::Replaced,
        (None, None) => StoreRegistration::Unknown,
    }
}

/// Returns the interval until the next round of heartbeats, or `None` if the node sends no more
/// because its store was rejected.
pub(super) const fn hello_interval_ms(validity: StoreValidity, is_registered: bool) -> Option<u64> {
    match validity {
        StoreValidity::Checking => Some(CHECK_INTERVAL_MS),
        StoreValidity::Valid if is_registered => Some(RECHECK_INTERVAL_MS),
        StoreValidity::Valid => Some(HELLO_INTERVAL_MS),
        StoreValidity::Rejected(_) => None,
    }
}

/// Tracks which peers have answered, since this node started, whether its store is still the
/// registered one.
#[derive(Debug, Default)]
pub(crate) struct StoreValidityPoll {
    started: Now,
    responded: BTreeSet<NodeId>,
}

/// Returns whether the store in `identity` has been replaced: the catalog lists a different store
/// for the node, whose generation (count of disk replacements) is not lower.
pub(super) fn is_replaced(identity: &NodeIdentity, catalog: &Catalog) -> bool {
    let record = catalog.nodes.get(&identity.node);
    let other = record.filter(|record| record.store.is_some_and(|store| store != identity.store));
    other
        .zip(identity.admitted_generation)
        .is_some_and(|(record, own)| record.generation >= own)
}

impl Membership {
    /// Determines at startup whether this node may serve from its store. Loads a persisted
    /// rejection if there is one. Otherwise, if the stored catalog lists other nodes, the store
    /// must be checked with them before the node serves.
    pub(crate) fn init_store_validity(&mut self, node: &NodeContext) -> Result<(), Error> {
        if node.config.injected_bugs.old_disk_serves.is_on() {
            return Ok(());
        }
        let key = StoreRejectionKey::encode();
        let rejection = node.engine.get(&key)?;
        let rejection = rejection.map(|record| StoreRejectionKey::decode_record(&key, &record));
        let own = node.config.node;
        self.validity_poll.started = node.now;
        if let Some(rejection) = rejection.transpose()? {
            self.store_validity = StoreValidity::Rejected(rejection);
        } else if node.catalog.nodes.keys().any(|other| *other != own)
            && self.store_validity == StoreValidity::Valid
        {
            self.store_validity = StoreValidity::Checking;
        }
        Ok(())
    }

    /// Ends the startup check of this node's store and lets the node serve, once all other nodes
    /// have responded or the check has timed out.
    pub(crate) fn tick_store_validity(&mut self, node: &NodeContext, tracker: &mut RequestTracker) {
        let (own, poll) = (node.config.node, &self.validity_poll);
        let mut others = node.catalog.nodes.keys().filter(|other| **other != own);
        let all_responded = others.all(|other| poll.responded.contains(other));
        let timed_out = node.now.mono_ns
            >= poll
                .started
                .after_ms(node.config.timing.store_validation_ms);
        if self.bootstrap.is_some()
            && self.store_validity == StoreValidity::Checking
            && (all_responded || timed_out)
        {
            self.set_store_validity(node, tracker, StoreValidity::Valid);
        }
    }

    /// Calls `action` with the state and context of the heartbeat protocol. Returns `None` on every
    /// core except core 0, which alone runs that protocol.
    fn with_bootstrap<T>(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        action: impl FnOnce(&mut StoreBootstrap, &mut BootstrapContext<'_>) -> T,
    ) -> Option<T> {
        let progress = self.store_progress(node);
        let mut ctx = BootstrapContext {
            config: &node.config,
            catalog: &node.catalog,
            store_validity: self.store_validity,
            reachability: &mut self.reachability,
            contacts: &self.contacts,
            progress,
            boot_id: node.boot_id,
            out: &mut tracker.out,
        };
        let bootstrap = self.bootstrap.as_mut()?;
        Some(action(bootstrap, &mut ctx))
    }

    /// Sends heartbeats if they are due, and updates the peer routes and the failure detector after
    /// each reachability check.
    pub(crate) fn tick_bootstrap(&mut self, node: &mut NodeContext, tracker: &mut RequestTracker) {
        let has_checked = self.with_bootstrap(node, &mut *tracker, |bootstrap, ctx| {
            bootstrap.tick(node.now, ctx)
        });
        if has_checked == Some(true) {
            let nodes = &node.catalog.nodes;
            self.contacts.retain(|other| nodes.contains_key(other));
            self.update_peer_routes(node, tracker);
            self.observe_failures(node);
        }
    }

    /// Handles a hello or a response to one.
    ///
    /// For a response about this node's store, returns whether the peer has the store registered,
    /// and the highest progress counter that the peer received from earlier starts of this node.
    pub(super) fn handle_hello_message(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        from: NodeId,
        message: AdmissionMessage,
    ) -> Option<(StoreRegistration, u64)> {
        // The relay may have failed since `from` last used it. If `from` still needs one, its next
        // relayed message restores the route.
        self.unknown_node_relays.remove(&from);
        self.record_contact(node, from, &message);
        let report = self.with_bootstrap(node, tracker, |bootstrap, ctx| {
            bootstrap.receive(from, message, ctx)
        });
        let report = report.flatten();
        if report.is_some() {
            self.validity_poll.responded.insert(from);
        }
        report
    }

    /// Records that this node has just received a message from `from`. If the message is a
    /// heartbeat, also records which nodes its sender cannot reach.
    fn record_contact(&mut self, node: &NodeContext, from: NodeId, message: &AdmissionMessage) {
        if !node.catalog.nodes.contains_key(&from) {
            return;
        }
        self.contacts.record(node.now, from);
        if let AdmissionMessage::Hello {
            unreachable: Some(unreachable),
            contact_ages_ms,
            ..
        } = message
        {
            self.contacts
                .record_report(node.now, from, unreachable, contact_ages_ms);
        }
    }

    /// Sets whether this node may serve from its store, and returns whether that changed. Once the
    /// store is rejected, it stays rejected.
    pub(super) fn set_store_validity(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        validity: StoreValidity,
    ) -> bool {
        let current = self.store_validity;
        if node.config.injected_bugs.old_disk_serves.is_on()
            || current == validity
            || matches!(current, StoreValidity::Rejected(_))
        {
            return false;
        }
        self.store_validity = validity;
        if let Some(bootstrap) = &mut self.bootstrap {
            // Only a replacement is persisted. A removed node is notified of its removal again at
            // every start.
            if validity == StoreValidity::Rejected(StoreRejection::Replaced) {
                bootstrap.persist_rejection(StoreRejection::Replaced);
            }
            tracker.out.store_validity = Some(validity);
        }
        true
    }

    /// Returns whether a request may be served, which requires that this node's store is known not
    /// to have been replaced or removed. Status requests and this node's internal requests are
    /// always accepted, so that its groups keep running.
    pub(crate) fn can_accept(
        &self,
        node: &NodeContext,
        origin: RequestOrigin,
        request: &Request,
    ) -> bool {
        let is_internal = match origin {
            RequestOrigin::Driver(_) => false,
            RequestOrigin::Peer(from, _) => from == node.config.node,
            RequestOrigin::Core | RequestOrigin::Internal(_) => true,
        };
        let is_status = matches!(
            request,
            Request::Local(LocalRequest::Groups) | Request::Shard(ShardRequest::Lag { .. })
        );
        is_internal || is_status || self.store_validity == StoreValidity::Valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_is_replaced_only_by_one_that_is_not_older() {
        let cases = [
            (0, Some(0), None, StoreRegistration::Registered),
            (1, Some(1_004), None, StoreRegistration::Replaced),
            (1_004, Some(1), None, StoreRegistration::Registered),
            (0, None, Some(1), StoreRegistration::Replaced),
            (2, None, Some(1), StoreRegistration::Unknown),
            (2, None, Some(2), StoreRegistration::Replaced),
            (0, None, None, StoreRegistration::Unknown),
        ];
        for (own, admitted, replacement, expected) in cases {
            assert_eq!(store_registration(own, admitted, replacement), expected);
        }
    }
}
