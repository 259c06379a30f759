//! A workload that creates and deletes users while backups are made, and checks at the end that
//! every node has all acknowledged changes.
//!
//! A user name is no longer checked once a request for it has an unknown outcome, because that
//! request may take effect much later.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::api::request::{ControlRequest, Response};
use meridian_core::api::users::UsersRequest;
use meridian_core::error::EffectStatus;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::rng::{RandomDraws, RngStreams, SEC};
use crate::violation::{CheckerResult, Violation};

/// Number of distinct user names. It is small, so that names are deleted and reused.
const NAMES: usize = 4;

/// The index under which this client sends its requests, beside the backup client.
pub(super) const USERS_CLIENT: usize = 1;

/// The timeout of one request.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The state of the client that creates and deletes users.
#[derive(Debug)]
pub(super) struct UserWorkload {
    rng: SmallRng,

    /// The request in flight: its id, the user name, and whether it is a delete.
    pending: Option<(CallId, String, bool)>,
    /// For each user name, whether the last acknowledged change was a delete. Valid only for names
    /// that are not in `indeterminate`.
    is_deleted: BTreeMap<String, bool>,
    indeterminate: BTreeSet<String>,
    /// The highest revision of the user list that was acknowledged.
    revision: u64,
}

impl UserWorkload {
    pub(super) fn new(streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("people", 0),

            pending: None,
            is_deleted: BTreeMap::new(),
            indeterminate: BTreeSet::new(),
            revision: 0,
        }
    }

    fn random_request(&mut self) -> (UsersRequest, String, bool) {
        let user = format!("user-{}", self.rng.index(NAMES));
        let is_delete = self.rng.chance(0.5);
        let request = if is_delete {
            UsersRequest::UserDelete { user: user.clone() }
        } else {
            let roles = BTreeSet::from(["reader".to_owned()]);
            let user = user.clone();
            UsersRequest::UserCreate { user, roles }
        };
        (request, user, is_delete)
    }

    /// Randomly creates or deletes a user, unless the previous request is still in flight.
    pub(super) fn change_users(&mut self, port: &mut Port<'_>) {
        let nodes = port.cluster.nodes.len();
        if port.cluster.is_healing || self.pending.is_some() || self.rng.chance(0.5) {
            return;
        }
        let (request, user, is_delete) = self.random_request();
        let (node, request) = (
            self.rng.index(nodes),
            ControlRequest::Users(Box::new(request)),
        );
        let call = Call {
            wait_ns: TIMEOUT_NS + SEC,
            ..Call::new(USERS_CLIENT, node, request, TIMEOUT_NS)
        };
        self.pending = Some((port.send(call), user, is_delete));
    }

    /// Handles the result of a request that changes a user; `None` means a timeout.
    pub(super) fn on_user_result(&mut self, id: CallId, result: Outcome) {
        let Some((_, user, is_delete)) = self.pending.take_if(|(pending_id, ..)| *pending_id == id)
        else {
            return;
        };
        match result {
            Some(Ok(Response::UsersChanged(revision))) => {
                self.revision = self.revision.max(revision);
                self.is_deleted.insert(user, is_delete);
            }
            Some(Err(error)) if error.effect() == EffectStatus::None => {}
            Some(_) | None => {
                self.indeterminate.insert(user);
            }
        }
    }

    /// Describes a node that has not yet received the last acknowledged revision of the user list,
    /// if there is one.
    pub(super) fn pending_user_sync(&self, cluster: &Cluster) -> Option<String> {
        let acked = self.revision;
        let mut members = cluster.nodes.members();
        members.find_map(|node| {
            let current = cluster.nodes.get(node)?.users()?.revision;
            (current < acked).then(|| {
                format!(
                    "n{} still has version {current} of the user list, but version {acked} was acknowledged",
                    node + 1
                )
            })
        })
    }

    /// Checks that every node has every acknowledged change to the users.
    pub(super) fn check_users(&self, cluster: &Cluster) -> CheckerResult {
        let find_mismatch = |node: usize| {
            let users = cluster.nodes.get(node)?.users()?;
            let expected = self.is_deleted.iter();
            let mut expected = expected.filter(|(user, _)| !self.indeterminate.contains(*user));
            let (user, _) = expected.find(|(user, is_delete)| {
                let found = users.users.get(*user);
                found.is_none_or(|found| found.deleted != **is_delete)
            })?;
            let found = users.users.get(user);
            Some(format!(
                "n{} is missing an acknowledged change to user {user}; its record is {found:?}",
                node + 1
            ))
        };
        let mut members = cluster.nodes.members();
        match members.find_map(find_mismatch) {
            Some(message) => Err(Violation::new("users", cluster.now(), message)),
            None => Ok(()),
        }
    }
}
