//! Decides whether this node may serve from its store, or whether the cluster has replaced that
//! store with another one.
//!
//! A node that returns with an empty disk gets a new generation (`bootstrap`). If its old disk is
//! then put back, the node has the complete store of a member. Groups in that store that need no
//! other node's vote would serve outdated data. So a node that starts with an existing store
//! queries all other nodes for the store that is registered, and starts serving once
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

use crate::api::clearance::{Clearance, Denial};
use crate::api::message::Admission as Said;
use crate::api::origin::Origin;
use crate::api::request::Request;
use crate::catalog::Catalog;
use crate::desk::Desk;
use crate::error::Error;
use crate::ids::{Generation, NodeId};
use crate::membership::Members;
use crate::membership::admission::{Admission, Around, HELLO_MS};
use crate::node::Node;
use crate::store::keys::{DenialKey, NodeIdentity};
use crate::time::Now;

/// Interval between rounds of hellos while the node is waiting for responses before it serves
/// clients.
const ASK_MS: u64 = 100;

/// Interval between rounds of hellos while the node is serving. A peer that does not respond
/// becomes unreachable (`reachability`).
const ASK_AGAIN_MS: u64 = 1_000;

/// A peer's report on the store of the node that sent it a hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Testimony {
    /// The store is registered in the peer's catalog.
    OnRecord,
    /// The peer's catalog has no store for the node, or only an earlier one.
    Unknown,
    /// Another store has replaced this one.
    Replaced,
}

/// Interprets a peer's response about a store that was admitted with the generation `own`.
///
/// `admitted` is set if the peer's catalog has this store. `replacement` is the node's generation
/// if that catalog has a different store.
pub(super) fn testimony(
    own: Generation,
    admitted: Option<Generation>,
    instead: Option<Generation>,
) -> Testimony {
    match (admitted, instead) {
        (Some(_), _) => Testimony::OnRecord,
        // The peer's catalog is outdated.
        (None, Some(other)) if other < own => Testimony::Unknown,
        (None, Some(_)) => Testimony::Replaced,
        (None, None) => Testimony::Unknown,
    }
}

/// Returns the interval until the next round of hellos, or `None` if the node sends no more hellos.
pub(super) const fn hello_after_ms(clearance: Clearance, is_registered: bool) -> Option<u64> {
    match clearance {
        Clearance::Asked => Some(ASK_MS),
        Clearance::Given if is_registered => Some(ASK_AGAIN_MS),
        Clearance::Given => Some(HELLO_MS),
        Clearance::Denied(_) => None,
    }
}

/// The peers that have responded about this node's store since the node started.
#[derive(Debug, Default)]
pub(crate) struct Asked {
    since: Now,
    answered: BTreeSet<NodeId>,
}

/// Returns whether the catalog has a different store registered for the node, with a generation
/// that is not earlier than that of `identity`.
pub(super) fn is_replaced(identity: &NodeIdentity, catalog: &Catalog) -> bool {
    let record = catalog.nodes.get(&identity.node);
    let other = record.filter(|record| record.store.is_some_and(|store| store != identity.store));
    other
        .zip(identity.admitted)
        .is_some_and(|(record, own)| record.generation >= own)
}

impl Members {
    /// Initializes the store's validity at startup. Loads a persisted rejection if there is one.
    /// Otherwise, if the stored catalog lists other nodes, the store must be checked with them
    /// before the node serves.
    pub(crate) fn begin_clearance(&mut self, node: &Node) -> Result<(), Error> {
        if node.config.planted.old_disk_serves.is_on() {
            return Ok(());
        }
        let stored = DenialKey::encode();
        let denial = node.engine.get(&stored)?;
        let denial = denial.map(|record| DenialKey::decode_record(&stored, &record));
        let own = node.config.node;
        self.asked.since = node.now;
        if let Some(denial) = denial.transpose()? {
            self.clearance = Clearance::Denied(denial);
        } else if node.catalog.nodes.keys().any(|other| *other != own)
            && self.clearance == Clearance::Given
        {
            self.clearance = Clearance::Asked;
        }
        Ok(())
    }

    /// Declares the store valid once all other nodes have responded or the timeout has passed.
    pub(crate) fn tick_clearance(&mut self, node: &Node, desk: &mut Desk) {
        let (own, asked) = (node.config.node, &self.asked);
        let mut others = node.catalog.nodes.keys().filter(|other| **other != own);
        let have_answered = others.all(|other| asked.answered.contains(other));
        let waited = node.now.mono_ns >= asked.since.after_ms(node.config.timing.clearance_ms);
        if self.admission.is_some()
            && self.clearance == Clearance::Asked
            && (have_answered || waited)
        {
            self.learn_clearance(node, desk, Clearance::Given);
        }
    }

    /// Calls `action` with the hello protocol's state and its context. Returns `None` on every core
    /// except core 0.
    fn admit<T>(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        act: impl FnOnce(&mut Admission, &mut Around<'_>) -> T,
    ) -> Option<T> {
        let progress = self.progress(node);
        let mut around = Around {
            config: &node.config,
            catalog: &node.catalog,
            clearance: self.clearance,
            hearing: &mut self.hearing,
            contacts: &self.contacts,
            progress,
            run: node.boot,
            out: &mut desk.out,
        };
        let admission = self.admission.as_mut()?;
        Some(act(admission, &mut around))
    }

    /// Sends hellos if they are due, and updates the relay routes after each reachability check.
    pub(crate) fn tick_admission(&mut self, node: &Node, desk: &mut Desk) {
        let ticked = self.admit(node, &mut *desk, |admission, around| {
            admission.tick(node.now, around)
        });
        if ticked == Some(true) {
            let nodes = &node.catalog.nodes;
            self.contacts.retain(|other| nodes.contains_key(other));
            self.find_detours(node, desk);
        }
    }

    /// Handles a hello or a response to one. For a response about this node's store, returns the
    /// peer's report and the highest progress counter that the peer received from earlier starts of
    /// this node.
    pub(super) fn hear(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        from: NodeId,
        said: Said,
    ) -> Option<(Testimony, u64)> {
        // A node that responds is directly reachable, so any earlier relay route to it is obsolete.
        if matches!(said, Said::Known { .. }) {
            self.strangers.remove(&from);
        }
        self.record_contact(node, from, &said);
        let heard = self.admit(node, desk, |admission, around| {
            admission.receive(from, said, around)
        });
        let heard = heard.flatten();
        if heard.is_some() {
            self.asked.answered.insert(from);
        }
        heard
    }

    /// Records a message as a contact with its sender, and the sender's own contacts if it is a
    /// hello.
    fn record_contact(&mut self, node: &Node, from: NodeId, message: &Said) {
        if !node.catalog.nodes.contains_key(&from) {
            return;
        }
        self.contacts.record(node.now, from);
        if let Said::Hello {
            unheard: Some(unreachable),
            contact_ages_ms,
            ..
        } = message
        {
            self.contacts
                .record_report(node.now, from, unreachable, contact_ages_ms);
        }
    }

    /// Sets the store's validity, and returns whether it changed. A rejection is final.
    pub(super) fn learn_clearance(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        clearance: Clearance,
    ) -> bool {
        let known = self.clearance;
        if node.config.planted.old_disk_serves.is_on()
            || known == clearance
            || matches!(known, Clearance::Denied(_))
        {
            return false;
        }
        self.clearance = clearance;
        if let Some(admission) = &mut self.admission {
            // Only a replacement is persisted. A removed node is notified of its removal again at
            // every start.
            if clearance == Clearance::Denied(Denial::Replaced) {
                admission.deny(Denial::Replaced);
            }
            desk.out.clearance = Some(clearance);
        }
        true
    }

    /// Returns whether a request may be served, given the store's validity. Status requests and
    /// this node's internal requests are always accepted, so that its groups keep running.
    pub(crate) fn may_take(&self, node: &Node, origin: Origin, request: &Request) -> bool {
        let is_own = match origin {
            Origin::Driver(_) => false,
            Origin::Peer(from, _) => from == node.config.node,
            Origin::Core | Origin::Inner(_) => true,
        };
        let is_status = matches!(request, Request::Groups | Request::Lag { .. });
        is_own || is_status || self.clearance == Clearance::Given
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_store_that_is_not_older_takes_the_place_of_another() {
        let said = [
            (0, Some(0), None, Testimony::OnRecord),
            (0, None, Some(1), Testimony::Replaced),
            (2, None, Some(1), Testimony::Unknown),
            (2, None, Some(2), Testimony::Replaced),
            (0, None, None, Testimony::Unknown),
        ];
        for (own, admitted, instead, expected) in said {
            assert_eq!(testimony(own, admitted, instead), expected);
        }
    }
}
