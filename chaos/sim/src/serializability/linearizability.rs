//! Checks the linearizability of single registers with put, get, compare-and-set and delete.
//!
//! The checker searches the orders that real time allows, one register at a time, using
//! just-in-time linearization. A configuration is a register state together with the pending
//! operations that have taken effect. At each return, every configuration is extended until the
//! returning operation has taken effect. If no configuration remains, no valid order exists.
//! Source: Lowe, "Testing for linearizability" (2017), section 5.
//!
//! These rules keep the search small:
//!
//! * A read that matches the current state takes effect immediately.
//! * A write with an unknown outcome is ignored if no operation observed its value.
//! * Deletes with an unknown outcome take effect in the order of their calls, and only as many as
//!   are needed.
//!
//! A failed operation has no effect. It also reveals nothing about the state, because the history
//! does not record why it failed.

use std::collections::{BTreeMap, BTreeSet};

use super::anomaly::{Anomaly, Finding};
use super::history_model::OperationStatus;

/// The maximum number of search configurations (a register value plus the pending operations that
/// have taken effect) at one time. Beyond it, the check gives up and reports that it is undecided.
const CONFIGURATIONS_MAX: usize = 20_000;

/// The maximum number of search states that are examined or compared for one register, which takes
/// a few seconds. Beyond it, the check gives up and reports that it is undecided.
const STEPS_MAX: usize = 10_000_000;

/// What an operation did to the register, including the result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterAction {
    /// Stores a value.
    Put(u64),
    /// A read that returned a value, or `None` if the register was absent.
    Get(Option<u64>),
    /// Stores a value if the register contains the expected value.
    Cas {
        /// The value that the register must contain.
        expected: u64,
        /// The new value.
        value: u64,
    },
    /// Removes the value.
    Delete,
}

/// One operation on the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegisterOperation {
    /// When the operation was called.
    pub call_ns: u64,
    /// When the operation returned.
    pub return_ns: u64,
    /// The outcome of the operation.
    pub status: OperationStatus,
    /// The request and, for a read, its result.
    pub action: RegisterAction,
}

impl RegisterOperation {
    fn describe(&self, format_value: &dyn Fn(u64) -> String) -> String {
        let action = match self.action {
            RegisterAction::Put(value) => format!("put {}", format_value(value)),
            RegisterAction::Get(state) => format!("get of {}", describe_state(state, format_value)),
            RegisterAction::Cas { expected, value } => {
                format!(
                    "cas from {} to {}",
                    format_value(expected),
                    format_value(value)
                )
            }
            RegisterAction::Delete => "delete".to_owned(),
        };
        format!(
            "{action}, called at {} ns, returned at {} ns",
            self.call_ns, self.return_ns
        )
    }
}

fn describe_state(state: RegisterValue, format_value: &dyn Fn(u64) -> String) -> String {
    state.map_or_else(|| "nothing".to_owned(), format_value)
}

/// The result of a linearizability check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinearizabilityVerdict {
    /// A valid order of the operations exists.
    Linearizable,
    /// No valid order exists. The finding names the operation that cannot be ordered.
    NotLinearizable(Box<Finding>),
    /// The search exceeded its budget.
    Undecided,
}

/// The value of a register, or `None` if it is absent.
type RegisterValue = Option<u64>;

/// One state of the search for a linearization: a register value, together with the pending (called
/// but not yet returned) operations that have already taken effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SearchConfiguration {
    state: RegisterValue,
    done: BTreeSet<usize>,
}

/// Checks whether the operations on one register, which is initially absent, are linearizable.
/// `format_value` formats a value for messages.
pub fn check(
    key: &str,
    operations: &[RegisterOperation],
    format_value: &dyn Fn(u64) -> String,
) -> LinearizabilityVerdict {
    let kept = relevant_operations(operations);
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (number, operation) in kept.iter().enumerate() {
        events.push((operation.call_ns, false, number));
        if operation.status == OperationStatus::Ok {
            events.push((operation.return_ns, true, number));
        }
    }
    events.sort_unstable();
    let mut search = LinearizationSearch::new(&kept);
    for (_, is_return, number) in events {
        if !is_return {
            search.pending.insert(number);
        } else if let Err(reason) = search.process_return(number) {
            return search.verdict(reason, key, number, format_value);
        }
    }
    LinearizabilityVerdict::Linearizable
}

/// Returns the operations without those that certainly had no effect or that the search can ignore.
fn relevant_operations(operations: &[RegisterOperation]) -> Vec<RegisterOperation> {
    let acknowledged = operations
        .iter()
        .filter(|operation| operation.status == OperationStatus::Ok);
    let observed = acknowledged.filter_map(|operation| match operation.action {
        RegisterAction::Get(value) => value,
        RegisterAction::Cas { expected, .. } => Some(expected),
        RegisterAction::Put(_) | RegisterAction::Delete => None,
    });
    let observed: BTreeSet<u64> = observed.collect();
    let kept = operations
        .iter()
        .filter(|operation| match operation.status {
            OperationStatus::Ok => true,
            OperationStatus::Fail => false,
            OperationStatus::Info => match operation.action {
                RegisterAction::Put(value) | RegisterAction::Cas { value, .. } => {
                    observed.contains(&value)
                }
                RegisterAction::Get(_) => false,
                RegisterAction::Delete => true,
            },
        });
    kept.copied().collect()
}

/// The reason why the search for a linearization stopped before the end of the history.
enum StopReason {
    NoOrder,
    BudgetExceeded,
}

struct LinearizationSearch<'a> {
    operations: &'a [RegisterOperation],
    steps_left: usize,
    pending: BTreeSet<usize>,
    configurations: BTreeSet<SearchConfiguration>,
}

impl<'a> LinearizationSearch<'a> {
    fn new(operations: &'a [RegisterOperation]) -> Self {
        let first = SearchConfiguration {
            state: None,
            done: BTreeSet::new(),
        };
        Self {
            operations,
            steps_left: STEPS_MAX,
            pending: BTreeSet::new(),
            configurations: BTreeSet::from([first]),
        }
    }

    fn verdict(
        &self,
        reason: StopReason,
        key: &str,
        number: usize,
        format_value: &dyn Fn(u64) -> String,
    ) -> LinearizabilityVerdict {
        let returned = self.operations.get(number);
        let (StopReason::NoOrder, Some(returned)) = (reason, returned) else {
            return LinearizabilityVerdict::Undecided;
        };
        let message = format!(
            "not linearizable: no order of the operations on key {key:?} explains this operation: {}",
            returned.describe(format_value)
        );
        let states = self.configurations.iter().map(|found| {
            format!(
                "possible value of the key during the non-linearizable operation: {}",
                describe_state(found.state, format_value)
            )
        });
        let states: BTreeSet<String> = states.collect();
        let pending = self.pending.iter().filter(|other| **other != number);
        let pending = pending.filter_map(|number| self.operations.get(*number));
        let pending = pending
            .map(|operation| format!("concurrent operation: {}", operation.describe(format_value)));
        let details = states.into_iter().chain(pending).collect();
        let finding = Finding::new(Anomaly::NotLinearizable, returned.return_ns, message);
        LinearizabilityVerdict::NotLinearizable(Box::new(finding.with_details(details)))
    }

    fn process_return(&mut self, number: usize) -> Result<(), StopReason> {
        let mut found: BTreeSet<SearchConfiguration> = BTreeSet::new();
        let mut visited: BTreeSet<SearchConfiguration> = BTreeSet::new();
        let mut stack: Vec<SearchConfiguration> = self.configurations.iter().cloned().collect();
        while let Some(mut next) = stack.pop() {
            self.spend_budget(1)?;
            self.apply_matching_reads(&mut next);
            if next.done.remove(&number) {
                found.insert(next);
            } else if visited.insert(next.clone()) {
                stack.extend(self.successors(&next));
            }
            if visited.len() > CONFIGURATIONS_MAX {
                return Err(StopReason::BudgetExceeded);
            }
        }
        if found.is_empty() {
            return Err(StopReason::NoOrder);
        }
        self.pending.remove(&number);
        self.configurations = self.prune_dominated(found)?;
        Ok(())
    }

    fn spend_budget(&mut self, steps: usize) -> Result<(), StopReason> {
        self.steps_left = self
            .steps_left
            .checked_sub(steps)
            .ok_or(StopReason::BudgetExceeded)?;
        Ok(())
    }

    /// Marks as done every pending read that returned the register value of `configuration`. Reads
    /// change nothing, so the search need not try them later.
    fn apply_matching_reads(&self, configuration: &mut SearchConfiguration) {
        let matching = self.pending.iter().filter(|number| {
            self.action(**number) == Some(RegisterAction::Get(configuration.state))
        });
        let matching: Vec<usize> = matching.copied().collect();
        configuration.done.extend(matching);
    }

    fn action(&self, number: usize) -> Option<RegisterAction> {
        self.operations
            .get(number)
            .map(|operation| operation.action)
    }

    fn successors(&self, from: &SearchConfiguration) -> Vec<SearchConfiguration> {
        let mut next = Vec::new();
        let mut tried_delete = false;
        for number in self.pending.difference(&from.done) {
            let Some(operation) = self.operations.get(*number) else {
                continue;
            };
            let is_optional = operation.action == RegisterAction::Delete
                && operation.status == OperationStatus::Info;
            if is_optional && std::mem::replace(&mut tried_delete, true) {
                continue;
            }
            if let Some(state) = apply(operation.action, from.state, is_optional) {
                let mut done = from.done.clone();
                done.insert(*number);
                next.push(SearchConfiguration { state, done });
            }
        }
        next
    }

    /// Removes redundant search states: those that differ from another state only in that
    /// additional writes with an unknown outcome have taken effect. The other state can still apply
    /// those writes later.
    fn prune_dominated(
        &mut self,
        found: BTreeSet<SearchConfiguration>,
    ) -> Result<BTreeSet<SearchConfiguration>, StopReason> {
        let operations = self.operations;
        let is_known = |number: &usize| {
            let operation = operations.get(*number);
            operation.is_some_and(|operation| operation.status == OperationStatus::Ok)
        };
        // One configuration can replace another only if they differ in nothing but writes with an
        // unknown outcome.
        let mut groups: BTreeMap<(RegisterValue, Vec<usize>), Vec<SearchConfiguration>> =
            BTreeMap::new();
        for one in found {
            let known = one.done.iter().copied().filter(is_known).collect();
            groups.entry((one.state, known)).or_default().push(one);
        }
        let mut kept = BTreeSet::new();
        for group in groups.into_values() {
            self.spend_budget(group.len().saturating_mul(group.len()))?;
            let is_dominated = |other: &&SearchConfiguration| {
                let mut better = group.iter().filter(|one| one != other);
                better.any(|one| one.done.is_subset(&other.done))
            };
            kept.extend(group.iter().filter(|other| !is_dominated(other)).cloned());
        }
        Ok(kept)
    }
}

/// Returns the register's value after `action`, or `None` if the search should not apply it: a
/// read, a compare-and-set that does not match, or a delete of an absent value that `is_optional`
/// because its outcome is unknown.
fn apply(action: RegisterAction, state: RegisterValue, is_optional: bool) -> Option<RegisterValue> {
    match action {
        RegisterAction::Put(value) => Some(Some(value)),
        RegisterAction::Get(_) => None,
        RegisterAction::Cas { expected, value } => (state == Some(expected)).then_some(Some(value)),
        RegisterAction::Delete => (!is_optional || state.is_some()).then_some(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ok(call_ns: u64, return_ns: u64, action: RegisterAction) -> RegisterOperation {
        RegisterOperation {
            call_ns,
            return_ns,
            status: OperationStatus::Ok,
            action,
        }
    }

    const fn info(call_ns: u64, action: RegisterAction) -> RegisterOperation {
        RegisterOperation {
            call_ns,
            return_ns: call_ns + 1,
            status: OperationStatus::Info,
            action,
        }
    }

    fn is_linearizable(operations: &[RegisterOperation]) -> bool {
        match check("k", operations, &|value| value.to_string()) {
            LinearizabilityVerdict::Linearizable => true,
            LinearizabilityVerdict::NotLinearizable(_) => false,
            LinearizabilityVerdict::Undecided => panic!("undecided"),
        }
    }

    #[test]
    fn stale_read_is_detected_and_a_concurrent_read_passes() {
        let writes = [
            ok(0, 1, RegisterAction::Put(1)),
            ok(2, 5, RegisterAction::Put(2)),
        ];
        assert!(is_linearizable(&[
            writes[0],
            writes[1],
            ok(3, 4, RegisterAction::Get(Some(1)))
        ]));
        assert!(!is_linearizable(&[
            writes[0],
            writes[1],
            ok(6, 7, RegisterAction::Get(Some(1)))
        ]));
    }

    #[test]
    fn reads_that_alternate_between_concurrent_writes_are_detected() {
        let writes = [
            ok(0, 9, RegisterAction::Put(1)),
            ok(0, 9, RegisterAction::Put(2)),
        ];
        let get = |at, value| ok(at, at + 1, RegisterAction::Get(Some(value)));
        assert!(is_linearizable(&[
            writes[0],
            writes[1],
            get(10, 1),
            get(12, 1)
        ]));
        assert!(!is_linearizable(&[
            writes[0],
            writes[1],
            get(10, 1),
            get(12, 2)
        ]));
    }

    #[test]
    fn compare_and_set_requires_the_expected_value() {
        let cas = |at, expected, value| ok(at, at + 1, RegisterAction::Cas { expected, value });
        let put = ok(0, 1, RegisterAction::Put(1));
        assert!(is_linearizable(&[put, cas(2, 1, 2), cas(4, 2, 3)]));
        assert!(!is_linearizable(&[put, cas(2, 1, 2), cas(4, 1, 3)]));
    }

    #[test]
    fn write_with_unknown_outcome_may_take_effect_late_or_never() {
        let put = ok(0, 1, RegisterAction::Put(1));
        let late = info(2, RegisterAction::Put(2));
        assert!(is_linearizable(&[
            put,
            late,
            ok(5, 6, RegisterAction::Get(Some(1)))
        ]));
        assert!(is_linearizable(&[
            put,
            late,
            ok(5, 6, RegisterAction::Get(Some(1))),
            ok(7, 8, RegisterAction::Get(Some(2)))
        ]));
        assert!(!is_linearizable(&[
            put,
            late,
            ok(5, 6, RegisterAction::Get(Some(2))),
            ok(7, 8, RegisterAction::Get(Some(1)))
        ]));
    }

    #[test]
    fn many_deletes_with_unknown_outcome_keep_the_search_small() {
        let mut operations: Vec<RegisterOperation> = (0..200)
            .map(|at| info(at, RegisterAction::Delete))
            .collect();
        for round in 0..100 {
            let at = 1000 + 10 * round;
            operations.push(ok(at, at + 1, RegisterAction::Put(round)));
            operations.push(ok(at + 2, at + 3, RegisterAction::Get(None)));
        }
        assert!(is_linearizable(&operations));
        operations.push(ok(9000, 9001, RegisterAction::Get(Some(0))));
        assert!(!is_linearizable(&operations));
    }

    #[test]
    fn search_that_exceeds_its_budget_is_undecided() {
        let operations: Vec<RegisterOperation> = (0..4_000)
            .map(|at| ok(at, at + 14, RegisterAction::Put(at)))
            .collect();
        let verdict = check("k", &operations, &|value| value.to_string());
        assert_eq!(verdict, LinearizabilityVerdict::Undecided);
    }

    #[test]
    fn read_of_a_failed_write_is_detected() {
        let failed = RegisterOperation {
            status: OperationStatus::Fail,
            ..ok(0, 1, RegisterAction::Put(7))
        };
        assert!(!is_linearizable(&[
            failed,
            ok(2, 3, RegisterAction::Get(Some(7)))
        ]));
    }
}
