//! Commits one attempt of a transaction: writes the overlay's changes, on condition that the keys
//! that they depend on still have the same version stamps.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::number_of;
use meridian_core::catalog::level::Level;
use meridian_proto::kv::v1 as kv;

use super::asking::Asker;
use super::read_set::{ReadSet, Watched};
use super::refusals;
use super::reply::Reply;
use super::view::{Held, View};
use crate::convert::Failure;
use crate::service::CallContext;
use crate::service::{Single, Worded};

/// The outcome of a commit.
pub(super) enum Ended {
    /// The transaction committed. Holds the previous value of each counter that was incremented
    /// without being read.
    Done(BTreeMap<Bytes, i64>),
    /// Another write has changed a key that the transaction depends on.
    Overtaken,
    /// A key that was incremented without being read does not hold an integer, or the sum is out of
    /// range.
    Uncounted,
}

impl Asker<'_> {
    pub(super) async fn commit(
        &self,
        view: &View,
        read: &ReadSet,
        watched: &Watched,
    ) -> Result<Ended, Reply> {
        let compared = view.looked_at().iter().chain(watched.keys());
        let compared: BTreeSet<&Bytes> = compared.collect();
        let (changes, is_mirror) = (view.changes_anything(), self.level_at_mirror().is_some());
        if !changes && (compared.len() < 2 || is_mirror) {
            return Ok(Ended::Done(BTreeMap::new()));
        }
        let mut compare = Vec::with_capacity(compared.len());
        for key in compared {
            let stamp = read.version(key).map(|version| version.stamp);
            let Some(stamp) = stamp.filter(|stamp| !stamp.is_empty()) else {
                // The key was read from a mirror, which returns no stamps. If this zone has since
                // become the home zone, the next attempt gets stamps.
                return if is_mirror {
                    Err(self.read_only())
                } else {
                    Ok(Ended::Overtaken)
                };
            };
            let unchanged = kv::Unchanged {
                key: key.clone(),
                stamp,
            };
            compare.push(kv::Compare {
                compare: Some(kv::compare::Compare::Unchanged(unchanged)),
            });
        }
        if !changes {
            return self.validate(compare).await;
        }
        let transact = kv::Transact {
            compare,
            then: view
                .all_unseen()
                .map(looked_up)
                .chain(view.actions(self.has_level(Level::PUT_THEN_ADD)))
                .collect(),
            ..kv::Transact::default()
        };
        let has_unseen = view.all_unseen().next().is_some();
        match self.ask_one(Single::Transact(transact)).await {
            Ok(Worded::Transact(done)) if has_unseen && done.repeated => {
                let message = "UNKNOWN the command was applied, but its reply (the new counter values) was lost; read the keys to get \
                    their current values";
                Err(Reply::error(message))
            }
            Ok(Worded::Transact(done)) => Ok(Ended::Done(numbers(done))),
            Ok(_) => Err(refusals::of(&Failure::unexpected_answer().into_wire())),
            Err(error) => match error.reason.as_str() {
                "CONFLICT" => Ok(Ended::Overtaken),
                "NOT_A_NUMBER" | "OUT_OF_RANGE" | "WRONG_TYPE" if has_unseen => {
                    Ok(Ended::Uncounted)
                }
                _ => Err(refusals::of(&error)),
            },
        }
    }

    /// Checks that the keys of a read-only transaction are unchanged, which proves that all values
    /// that it read were current at the same time.
    async fn validate(&self, compare: Vec<kv::Compare>) -> Result<Ended, Reply> {
        let by = CallContext {
            rights: &self.rights,
            timeout: self.left(),
        };
        match self.service.holds(self.keyspace, compare, by).await {
            Ok(true) => Ok(Ended::Done(BTreeMap::new())),
            Ok(false) => Ok(Ended::Overtaken),
            Err(failure) => Err(refusals::of(&failure.into_wire())),
        }
    }

    fn read_only(&self) -> Reply {
        let keyspace = self.keyspace;
        Reply::error(format!(
            "READONLY keyspace {keyspace} accepts writes only in its home zone; nothing was done (NOT_HOME_ZONE)"
        ))
    }
}

/// Returns an action that reads the value of a key before the transaction changes it.
fn looked_up(key: &Bytes) -> kv::Action {
    let get = kv::Get {
        key: key.clone(),
        ..kv::Get::default()
    };
    kv::Action {
        action: Some(kv::action::Action::Get(get)),
    }
}

/// Returns the integer values that the transaction's read actions returned, by key.
fn numbers(done: kv::TransactResponse) -> BTreeMap<Bytes, i64> {
    let results = done.results.into_iter();
    let number = |result: kv::ActionResult| match result.result {
        Some(kv::action_result::Result::Get(get)) => match Held::read(get) {
            Held::One(value) => Some((result.key, number_of(&value.bytes)?)),
            Held::Nothing | Held::Several(_) => None,
        },
        _ => None,
    };
    results.filter_map(number).collect()
}
