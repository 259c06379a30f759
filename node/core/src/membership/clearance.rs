//! Clearance: may this node serve from its store, or has the cluster gone on with another one?
//!
//! A node that returns with an empty disk gets a new generation (`admission`). If its old disk is put in again, that is a whole store of a
//! member, with groups in it that need nobody's vote: it would serve what was true then. So a node that starts with a store asks all
//! others which one is on record, and serves once
//!
//! * every other node has answered, or
//! * nobody has said otherwise for a while: it may be cut off, and an `async` zone that is cut off goes on.
//!
//! It asks for as long as it runs, since it may have been cut off while another store took its place. Who has a later one on record
//! ends its service at once and for good; so does its own catalog.
//!
//! What it is not: a lock. A store that nobody reaches serves, and so may the one that replaced it, elsewhere.
//!
//! A store that is denied keeps its groups: what it has written, and no other zone has yet, they fetch as from any zone.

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

/// Time between two rounds of questions while clients wait for the answers.
const ASK_MS: u64 = 100;

/// The same while they are served: who does not answer is not heard (`hearing`).
const ASK_AGAIN_MS: u64 = 1_000;

/// What a node says of the store of the one that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Testimony {
    /// It is on record.
    OnRecord,
    /// It knows none, or only one from before it.
    Unknown,
    /// Another one has taken its place.
    Replaced,
}

/// What is said of a store that was admitted under the generation `own`: that it is on record (`admitted`), or which generation of its node has
/// another one.
pub(super) fn testimony(
    own: Generation,
    admitted: Option<Generation>,
    instead: Option<Generation>,
) -> Testimony {
    match (admitted, instead) {
        (Some(_), _) => Testimony::OnRecord,
        // The catalog of who says so is behind.
        (None, Some(other)) if other < own => Testimony::Unknown,
        (None, Some(_)) => Testimony::Replaced,
        (None, None) => Testimony::Unknown,
    }
}

/// When a node says hello again, if it does.
pub(super) const fn hello_after_ms(clearance: Clearance, is_registered: bool) -> Option<u64> {
    match clearance {
        Clearance::Asked => Some(ASK_MS),
        Clearance::Given if is_registered => Some(ASK_AGAIN_MS),
        Clearance::Given => Some(HELLO_MS),
        Clearance::Denied(_) => None,
    }
}

/// Who has answered since the start.
#[derive(Debug, Default)]
pub(crate) struct Asked {
    since: Now,
    answered: BTreeSet<NodeId>,
}

/// Whether a catalog has another store of a node on record than the one that it has, and no earlier one.
pub(super) fn is_replaced(identity: &NodeIdentity, catalog: &Catalog) -> bool {
    let record = catalog.nodes.get(&identity.node);
    let other = record.filter(|record| record.store.is_some_and(|store| store != identity.store));
    other
        .zip(identity.admitted)
        .is_some_and(|(record, own)| record.generation >= own)
}

impl Members {
    /// At the start: a store that was there before is asked about, unless there is nobody to ask.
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

    /// Serves once all others have answered, or had their time.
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

    /// Lends what the admission needs of all this.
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

    /// Says hello where it is due, and looks who has answered.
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

    /// A node has said something of a store: what of this one, and how far it knew that before.
    pub(super) fn hear(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        from: NodeId,
        said: Said,
    ) -> Option<(Testimony, u64)> {
        // Who answers is reached directly, whatever way led there before.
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

    /// Records a message as a contact with its sender, and the sender's own contacts if it is a hello.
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

    /// There is no way back from a denial. False: nothing changes.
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
            // Whoever was removed hears so at every start.
            if clearance == Clearance::Denied(Denial::Replaced) {
                admission.deny(Denial::Replaced);
            }
            desk.out.clearance = Some(clearance);
        }
        true
    }

    /// Whether somebody may be served. How the node is may always be asked, and its own groups go on.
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
