//! A workload that creates and deletes users while backups are made, and checks at the end that
//! every node has all acknowledged changes.
//!
//! A user name is no longer checked once a request for it has an unknown outcome, because that
//! request may take effect much later.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::api::request::{Request, Response};
use meridian_core::api::users::UsersAsk;
use meridian_core::error::{EffectOf, Error};
use rand::rngs::SmallRng;

use super::World;
use super::askers::PEOPLE;
use super::queued::Event;
use crate::sim::rng::{Draw, MS, SEC, Streams};
use crate::sim::violation::{Checked, Violation};

/// Number of distinct user names. It is small, so that names are deleted and reused.
const NAMES: usize = 4;

/// The timeout of one request.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The state of the client that creates and deletes users.
#[derive(Debug)]
pub(super) struct People {
    rng: SmallRng,
    sent: u64,
    /// The request in flight: its id, the user name, and whether it is a delete.
    awaited: Option<(u64, String, bool)>,
    /// For each user name, whether the last acknowledged change was a delete. Valid only for names
    /// that are not in `indeterminate`.
    known: BTreeMap<String, bool>,
    unclear: BTreeSet<String>,
    /// The highest revision of the user list that was acknowledged.
    revision: u64,
}

impl People {
    pub(super) fn new(streams: Streams) -> Self {
        Self {
            rng: streams.stream("people", 0),
            sent: 0,
            awaited: None,
            known: BTreeMap::new(),
            unclear: BTreeSet::new(),
            revision: 0,
        }
    }

    fn ask(&mut self) -> (UsersAsk, String, bool) {
        let user = format!("user-{}", self.rng.index(NAMES));
        let goes = self.rng.chance(0.5);
        let ask = if goes {
            UsersAsk::UserDelete { user: user.clone() }
        } else {
            let roles = BTreeSet::from(["reader".to_owned()]);
            let user = user.clone();
            UsersAsk::UserCreate { user, roles }
        };
        (ask, user, goes)
    }
}

impl World {
    /// Randomly creates or deletes a user, unless the previous request is still in flight.
    pub(super) fn change_users(&mut self) {
        let nodes = self.nodes.len();
        if self.healing || self.people.awaited.is_some() || self.people.rng.chance(0.5) {
            return;
        }
        let (ask, user, goes) = self.people.ask();
        self.people.sent += 1;
        let id = (PEOPLE << 32) | self.people.sent;
        self.people.awaited = Some((id, user, goes));
        let node = self.people.rng.index(nodes);
        let arrives = Event::Arrive {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(Request::Users(Box::new(ask))),
        };
        self.queue.after(MS, arrives);
        self.queue.after(TIMEOUT_NS + SEC, Event::Silence { id });
    }

    /// Handles the result of a request that changes a user; `None` means a timeout.
    pub(super) fn people_answer(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let people = &mut self.people;
        let Some((_, user, goes)) = people.awaited.take_if(|(awaited, ..)| *awaited == id) else {
            return;
        };
        match result {
            Some(Ok(Response::UsersChanged(revision))) => {
                people.revision = people.revision.max(revision);
                people.known.insert(user, goes);
            }
            Some(Err(error)) if error.effect() == EffectOf::None => {}
            Some(_) | None => {
                people.unclear.insert(user);
            }
        }
    }

    /// Describes a node that has not yet received the last acknowledged revision of the user list,
    /// if there is one.
    pub(super) fn still_hearing_of_users(&self) -> Option<String> {
        let wanted = self.people.revision;
        let mut there = (0..self.nodes.len()).filter(|node| self.is_there(*node));
        there.find_map(|node| {
            let known = self.nodes.get(node)?.users()?.revision;
            (known < wanted).then(|| {
                format!(
                    "n{} still has version {known} of the user list, but version {wanted} was acknowledged",
                    node + 1
                )
            })
        })
    }

    /// Checks that every node has every acknowledged change to the users.
    pub(super) fn check_users(&self) -> Checked {
        let wrong = |node: usize| {
            let users = self.nodes.get(node)?.users()?;
            let known = self.people.known.iter();
            let mut known = known.filter(|(user, _)| !self.people.unclear.contains(*user));
            let (user, _) = known.find(|(user, goes)| {
                let found = users.users.get(*user);
                found.is_none_or(|found| found.deleted != **goes)
            })?;
            let found = users.users.get(user);
            Some(format!(
                "n{} is missing an acknowledged change to user {user}; its record is {found:?}",
                node + 1
            ))
        };
        let mut there = (0..self.nodes.len()).filter(|node| self.is_there(*node));
        match there.find_map(wrong) {
            Some(message) => Err(Violation::new("users", self.queue.now(), message)),
            None => Ok(()),
        }
    }
}
