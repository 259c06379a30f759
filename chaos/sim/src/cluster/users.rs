//! A workload that creates and deletes users while backups are made, and checks at the end that
//! every node has all acknowledged changes.
//!
//! A user name is no longer checked once a request for it has an unknown outcome, because that
//! request may take effect much later.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::api::request::{ControlRequest, Request, Response};
use meridian_core::api::users::UsersRequest;
use meridian_core::error::{EffectStatus, Error};
use rand::rngs::SmallRng;

use super::Cluster;
use super::event::Event;
use super::request_ids::USERS;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::violation::{CheckerResult, Violation};

/// Number of distinct user names. It is small, so that names are deleted and reused.
const NAMES: usize = 4;

/// The timeout of one request.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The state of the client that creates and deletes users.
#[derive(Debug)]
pub(crate) struct UserWorkload {
    rng: SmallRng,
    sent: u64,
    /// The request in flight: its id, the user name, and whether it is a delete.
    pending: Option<(u64, String, bool)>,
    /// For each user name, whether the last acknowledged change was a delete. Valid only for names
    /// that are not in `indeterminate`.
    is_deleted: BTreeMap<String, bool>,
    indeterminate: BTreeSet<String>,
    /// The highest revision of the user list that was acknowledged.
    revision: u64,
}

impl UserWorkload {
    pub(crate) fn new(streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("people", 0),
            sent: 0,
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
}

impl Cluster {
    /// Randomly creates or deletes a user, unless the previous request is still in flight.
    pub(crate) fn change_users(&mut self) {
        let nodes = self.nodes.len();
        if self.is_healing || self.users.pending.is_some() || self.users.rng.chance(0.5) {
            return;
        }
        let (request, user, is_delete) = self.users.random_request();
        self.users.sent += 1;
        let id = (USERS << 32) | self.users.sent;
        self.users.pending = Some((id, user, is_delete));
        let node = self.users.rng.index(nodes);
        let event = Event::Request {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(Request::Control(ControlRequest::Users(Box::new(request)))),
        };
        self.queue.after(MS, event);
        self.queue.after(TIMEOUT_NS + SEC, Event::Timeout { id });
    }

    /// Handles the result of a request that changes a user; `None` means a timeout.
    pub(crate) fn on_user_result(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let workload = &mut self.users;
        let Some((_, user, is_delete)) = workload
            .pending
            .take_if(|(pending_id, ..)| *pending_id == id)
        else {
            return;
        };
        match result {
            Some(Ok(Response::UsersChanged(revision))) => {
                workload.revision = workload.revision.max(revision);
                workload.is_deleted.insert(user, is_delete);
            }
            Some(Err(error)) if error.effect() == EffectStatus::None => {}
            Some(_) | None => {
                workload.indeterminate.insert(user);
            }
        }
    }

    /// Describes a node that has not yet received the last acknowledged revision of the user list,
    /// if there is one.
    pub(crate) fn pending_user_sync(&self) -> Option<String> {
        let acked = self.users.revision;
        let mut members = self.nodes.members();
        members.find_map(|node| {
            let current = self.nodes.get(node)?.users()?.revision;
            (current < acked).then(|| {
                format!(
                    "n{} still has version {current} of the user list, but version {acked} was acknowledged",
                    node + 1
                )
            })
        })
    }

    /// Checks that every node has every acknowledged change to the users.
    pub(crate) fn check_users(&self) -> CheckerResult {
        let find_mismatch = |node: usize| {
            let users = self.nodes.get(node)?.users()?;
            let expected = self.users.is_deleted.iter();
            let mut expected =
                expected.filter(|(user, _)| !self.users.indeterminate.contains(*user));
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
        let mut members = self.nodes.members();
        match members.find_map(find_mismatch) {
            Some(message) => Err(Violation::new("users", self.queue.now(), message)),
            None => Ok(()),
        }
    }
}
