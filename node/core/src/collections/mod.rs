//! Evaluates operations on sets, sorted sets and lists (`docs/internals/collections.md`).
//!
//! The same code serves a read, decides a write when its log entry is applied, and validates a transaction.
//! It never changes the store: a write's result is a list of changed map fields.
//!
//! | module | responsibility |
//! |---|---|
//! | `source` | the stored members, and a copy in memory |
//! | `draft` | the stored members together with the changes of earlier operations |
//! | `ranked_set` | the sort keys of those changes, by rank |
//! | `ranges` | operations on consecutive members, for all types |
//! | `content_order` | the order of long members that share their score and their start |
//! | `sets`, `sorted_sets`, `lists` | the other operations of each type |
//! | `validation` | the checks of a request |

mod content_order;
mod draft;
mod lists;
mod ranges;
mod ranked_set;
mod sets;
mod sorted_sets;
mod source;
mod validation;

use az::SaturatingAs;
use meridian_causal::{MemberAction, MemberFailure, MemberOp, MemberResult, SiblingSet};

pub use draft::{Draft, Writer};
pub use source::{MemberSource, MemoryMembers};
pub(crate) use validation::check_changed;
pub use validation::{check_change, check_ops};

use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::WHOLE_MAP_FIELDS_MAX;

impl<S: MemberSource> Draft<S> {
    /// Evaluates operations in order. One that fails has no effect, and the later ones still run.
    pub fn run_all(&mut self, ops: &[MemberOp]) -> Result<Vec<MemberResult>, Error> {
        ops.iter().map(|op| self.run(op)).collect()
    }

    /// Evaluates one operation.
    pub fn run(&mut self, op: &MemberOp) -> Result<MemberResult, Error> {
        if !self.select_kind(op.kind) {
            return Ok(failed(MemberFailure::WrongType));
        }

        self.order.is_enabled = false;
        let result = self.perform(&op.action)?;
        Ok(MemberResult {
            size: self.size(),
            ..result
        })
    }

    fn perform(&mut self, action: &MemberAction) -> Result<MemberResult, Error> {
        match action {
            MemberAction::InContentOrder(action) => {
                self.order.is_enabled = true;
                self.perform(action)
            }
            MemberAction::Count(range) => self.count_range(range),
            MemberAction::Read(range) => self.read_range(range),
            MemberAction::RemoveRange(range) => self.remove_range(range),
            MemberAction::Pop(end, count) => self.pop(*end, *count),
            MemberAction::Find(members) => self.find(members),
            MemberAction::Remove(members) => self.remove_members(members),
            MemberAction::Add {
                members,
                condition,
                counts_updates,
            } => self.add(members, *condition, *counts_updates),
            MemberAction::Sample {
                count,
                seed,
                allows_repeats,
            } => self.sample(*count, *seed, *allows_repeats),
            MemberAction::PopRandom { count, seed } => self.pop_random(*count, *seed),
            MemberAction::Rank(member, end) => self.member_rank(member, *end),
            MemberAction::Increment(member, condition) => self.increment(member, *condition),
            MemberAction::Push {
                end,
                elements,
                requires_list,
            } => self.push(*end, elements, *requires_list),
            MemberAction::Place(index, elements) => self.place(*index, elements),
            MemberAction::Replace(rank, element) => self.replace(*rank, element),
            MemberAction::RemoveEqual(element, end, limit) => {
                self.remove_equal(element, *end, *limit)
            }
            MemberAction::Trim(start, stop) => self.trim(*start, *stop),
        }
    }
}

/// Returns the results of `ops` from the visible versions of a key, which a read with
/// [`FieldSelection::Members`](crate::api::field_selection::FieldSelection::Members) has returned.
pub fn results_of_read(
    set: &SiblingSet,
    ops: &[MemberOp],
    level: FeatureLevel,
) -> Result<Vec<MemberResult>, Error> {
    let source = match set.map() {
        map if set.has_live_non_map() || map.is_some_and(|map| map.kind().is_none()) => {
            return Ok(vec![failed(MemberFailure::WrongType); ops.len()]);
        }
        Some(map) => match map.extent() {
            Some(extent) if extent.results.len() == ops.len() => return Ok(extent.results.clone()),
            Some(extent) => {
                let found = extent.fields.saturating_as::<usize>();
                return Err(Error::too_large(
                    "the number of members that must be read as a whole",
                    found,
                    WHOLE_MAP_FIELDS_MAX,
                ));
            }
            None => MemoryMembers::of(map),
        },
        None => MemoryMembers::default(),
    };
    Draft::new(source, Writer::DRY_RUN)
        .at_level(level)
        .run_all(ops)
}

/// Returns whether an evaluation has failed because of the request or the collection, and not because
/// of the store.
pub(crate) const fn is_rejection(error: &Error) -> bool {
    matches!(
        error,
        Error::TooLarge { .. } | Error::Overloaded { .. } | Error::LevelUnsupported { .. }
    )
}

fn failed(failure: MemberFailure) -> MemberResult {
    MemberResult {
        failure: Some(failure),
        ..MemberResult::default()
    }
}

fn counted(count: u64) -> MemberResult {
    MemberResult {
        count,
        ..MemberResult::default()
    }
}

fn returned(members: &[meridian_causal::StoredMember]) -> MemberResult {
    MemberResult {
        members: members
            .iter()
            .map(meridian_causal::StoredMember::to_member)
            .collect(),
        ..MemberResult::default()
    }
}
