//! Checks sets, sorted sets and lists against models that are independent of the store's dots.
//!
//! * A set or a sorted set has each acknowledged member that no remove can have seen, and none that an
//!   acknowledged remove has seen. A score is one that no later write has replaced.
//! * A score that is only incremented is between the sums of the acknowledged and of all increments.
//! * A list loses an element only to a delete, or to a pop whose reply was lost. Two pops return the same
//!   element only if they were concurrent, and elements leave in the order in which they were pushed.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Member, MemberAction, MemberResult, OpId, SiblingSet, StoredMember};
use meridian_core::api::request::Write;
use meridian_core::ids::GroupId;

use super::final_state::FinalClusterState;
use super::write_visibility::WriteVisibility;
use crate::key_prefixes::MEMBERS_PREFIX;
use crate::violation::{CheckerResult, Violation};

/// A write that a client sent to a collection.
#[derive(Debug)]
struct MemberUpdate {
    id: u128,
    key: Bytes,
    /// `None` deletes the key.
    action: Option<MemberAction>,
    is_acked: bool,
    is_retried: bool,
    /// The members in the acknowledgement, if it had results.
    returned: Option<Vec<Member>>,
}

impl MemberUpdate {
    /// Returns the member that this write adds, increments or pushes.
    fn inserted(&self) -> Option<Member> {
        match &self.action {
            Some(MemberAction::Add { members, .. }) => members.first().cloned(),
            Some(MemberAction::Increment(member, _)) => Some(member.clone()),
            Some(MemberAction::Push { elements, .. }) => Some(Member {
                value: elements.first()?.clone(),
                score: meridian_causal::Score::ZERO,
            }),
            Some(_) | None => None,
        }
    }

    fn inserts(&self, value: &Bytes) -> bool {
        self.inserted().is_some_and(|member| member.value == value)
    }

    fn removes(&self, value: &Bytes) -> bool {
        self.action.as_ref().is_none_or(
            |action| matches!(action, MemberAction::Remove(values) if values.contains(value)),
        )
    }

    fn has_popped(&self, value: &Bytes) -> bool {
        self.is_pop()
            && self
                .returned
                .iter()
                .flatten()
                .any(|member| member.value == value)
    }

    const fn is_pop(&self) -> bool {
        matches!(self.action, Some(MemberAction::Pop(..)))
    }
}

/// Records all writes of collections, and checks the final contents against them.
#[derive(Debug, Default)]
pub(super) struct MemberChecker {
    updates: BTreeMap<u128, MemberUpdate>,
    visibility: WriteVisibility,
}

impl MemberChecker {
    pub(super) fn record_start(&mut self, write: &Write) {
        if write.key.starts_with(MEMBERS_PREFIX) {
            let action = write
                .content
                .members()
                .and_then(|change| change.ops.first())
                .map(|op| op.action.clone());
            let update = MemberUpdate {
                id: write.op_id.id,
                key: write.key.clone(),
                action,
                is_acked: false,
                is_retried: false,
                returned: None,
            };
            self.updates.insert(update.id, update);
        }
    }

    pub(super) fn record_ack(&mut self, op_id: OpId, results: &[MemberResult]) {
        if let Some(update) = self.updates.get_mut(&op_id.id) {
            (update.is_acked, update.returned) =
                (true, results.first().map(|result| result.members.clone()));
        }
    }

    pub(super) fn record_retry(&mut self, op_id: OpId) {
        self.updates
            .entry(op_id.id)
            .and_modify(|update| update.is_retried = true);
    }

    pub(super) fn record_effect(&mut self, group: GroupId, op_id: Option<OpId>) {
        if let Some(op_id) = op_id.filter(|op_id| self.updates.contains_key(&op_id.id)) {
            self.visibility.record_effect(group, op_id.id, true);
        }
    }

    pub(super) fn check(&self, state: &FinalClusterState) -> CheckerResult {
        let mut by_key: BTreeMap<&Bytes, Vec<&MemberUpdate>> = BTreeMap::new();
        self.updates
            .values()
            .for_each(|update| by_key.entry(&update.key).or_default().push(update));
        for (key, updates) in by_key {
            let model = Model {
                updates,
                visibility: &self.visibility,
                is_promoted: state.lineage.first_promoted().is_some(),
            };
            for replica in &state.replicas {
                let stored = replica
                    .sets
                    .get(key)
                    .and_then(SiblingSet::map)
                    .map(meridian_causal::Map::members);
                let found: Vec<Member> = stored
                    .iter()
                    .flatten()
                    .map(StoredMember::to_member)
                    .collect();
                let checked = if key.ends_with(b"list") {
                    model.check_list(&found)
                } else if key.ends_with(b"sums") {
                    model.check_sums(&found)
                } else {
                    model.check_members(&found)
                };
                if let Err(problem) = checked {
                    let details = model
                        .updates
                        .iter()
                        .map(|update| format!("{update:?}"))
                        .collect();
                    let message = format!(
                        "{key:?} on n{}: {problem}; it has {found:?}",
                        replica.node + 1
                    );
                    return Err(
                        Violation::new("members", state.at_ns, message).with_details(details)
                    );
                }
            }
        }
        Ok(())
    }
}

/// The writes of one key.
struct Model<'c> {
    updates: Vec<&'c MemberUpdate>,
    visibility: &'c WriteVisibility,
    /// Whether a mirror was promoted, after which a retried write may have been applied twice.
    is_promoted: bool,
}

impl Model<'_> {
    fn all(&self) -> impl Iterator<Item = &MemberUpdate> + Clone {
        self.updates.iter().copied()
    }

    const fn may_run_twice(&self, update: &MemberUpdate) -> bool {
        self.is_promoted && update.is_retried
    }

    fn may_be_removed(&self, insertion: &MemberUpdate, value: &Bytes) -> bool {
        let mut removals = self.all().filter(|other| other.removes(value));
        removals.any(|other| {
            self.may_run_twice(other) || self.visibility.may_have_seen(other.id, insertion.id)
        })
    }

    /// Returns whether `member` comes from an insertion that no acknowledged write has replaced.
    fn may_exist(&self, member: &Member) -> bool {
        let mut insertions = self.all().filter(|update| {
            update.inserted().as_ref() == Some(member) && self.visibility.took_effect(update.id)
        });
        insertions.any(|insertion| {
            let mut later = self.all().filter(|other| {
                other.is_acked && (other.removes(&member.value) || other.inserts(&member.value))
            });
            self.may_run_twice(insertion)
                || !later.any(|other| self.visibility.has_certainly_seen(other.id, insertion.id))
        })
    }

    /// Returns the acknowledged members that `found` lacks, although no remove or delete can have seen them.
    fn missing(&self, found: &[Member]) -> Vec<Bytes> {
        let acked = self
            .all()
            .filter(|update| update.is_acked)
            .filter_map(|update| Some((update, update.inserted()?.value)));
        let missing = acked.filter(|(update, value)| {
            !found.iter().any(|member| member.value == value) && !self.may_be_removed(update, value)
        });
        missing.map(|(_, value)| value).collect()
    }

    fn check_unexpected(&self, found: &[Member]) -> Result<(), String> {
        let unexpected = found.iter().find(|member| !self.may_exist(member));
        unexpected.map_or(Ok(()), |member| {
            Err(format!("{member:?} was replaced or never written"))
        })
    }

    fn check_members(&self, found: &[Member]) -> Result<(), String> {
        self.check_unexpected(found)?;
        self.missing(found).first().map_or(Ok(()), |value| {
            Err(format!("the acknowledged member {value:?} is lost"))
        })
    }

    fn check_sums(&self, found: &[Member]) -> Result<(), String> {
        let mut bounds: BTreeMap<Bytes, (f64, f64)> = BTreeMap::new();
        for (update, amount) in self
            .all()
            .filter_map(|update| Some((update, update.inserted()?)))
        {
            let (min, max) = bounds.entry(amount.value).or_default();
            let runs = u8::from(self.visibility.took_effect(update.id))
                * (1 + u8::from(self.may_run_twice(update)));
            *min += amount.score.get() * f64::from(u8::from(update.is_acked));
            *max += amount.score.get() * f64::from(runs);
        }
        for (value, (min, max)) in bounds {
            let sum = found
                .iter()
                .find(|member| member.value == value)
                .map_or(0.0, |member| member.score.get());
            if !(min..=max).contains(&sum) {
                return Err(format!(
                    "the score of {value:?} is {sum}, and must be from {min} through {max}"
                ));
            }
        }
        Ok(())
    }

    fn check_list(&self, found: &[Member]) -> Result<(), String> {
        self.check_unexpected(found)?;
        let push_of = |value: &Bytes| {
            self.all()
                .find(|update| update.inserts(value))
                .filter(|push| !self.may_run_twice(push))
        };
        let has_seen = |later: &MemberUpdate, earlier: &MemberUpdate| {
            self.visibility.has_certainly_seen(later.id, earlier.id)
        };
        let remaining: Vec<&MemberUpdate> = found
            .iter()
            .filter_map(|element| push_of(&element.value))
            .collect();
        for (index, push) in remaining.iter().enumerate() {
            if remaining
                .iter()
                .skip(index + 1)
                .any(|later| later.id == push.id || has_seen(push, later))
            {
                return Err(format!(
                    "{:?} is duplicated, or precedes an earlier element",
                    push.inserted()
                ));
            }
        }
        let popped = self
            .all()
            .filter(|pop| pop.is_pop())
            .filter_map(|pop| Some((pop, &pop.returned.as_ref()?.first()?.value)));
        for (pop, value) in popped {
            let Some(push) = push_of(value) else { continue };
            // If the pop ran twice, the recorded visibility may belong to the run that did not return `value`.
            let is_repeat = |other: &MemberUpdate| {
                other.has_popped(value) && has_seen(pop, other) && !self.may_run_twice(pop)
            };
            if remaining
                .iter()
                .any(|other| other.id == push.id || (has_seen(push, other) && has_seen(pop, other)))
            {
                return Err(format!(
                    "{value:?} was popped, but it or an earlier element remains"
                ));
            } else if self.all().any(is_repeat) {
                return Err(format!("{value:?} was handed out twice"));
            }
        }
        let lost: Vec<Bytes> = self
            .missing(found)
            .into_iter()
            .filter(|value| !self.all().any(|pop| pop.has_popped(value)))
            .collect();
        let unanswered = self
            .all()
            .filter(|pop| pop.is_pop() && self.visibility.took_effect(pop.id));
        let unanswered: usize = unanswered
            .map(|pop| usize::from(pop.returned.is_none()) + usize::from(self.may_run_twice(pop)))
            .sum();
        if lost.len() > unanswered {
            return Err(format!(
                "{lost:?} are lost, but only {unanswered} pops were not answered"
            ));
        }
        Ok(())
    }
}
