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

use super::finding::{Anomaly, Finding};
use super::model::Status;

/// The maximum number of configurations at one time. Beyond it, the verdict is undecided.
const CONFIGURATIONS_MAX: usize = 20_000;

/// The maximum number of configurations examined or compared for one register, which takes a few
/// seconds. Beyond it, the verdict is undecided.
const STEPS_MAX: usize = 10_000_000;

/// The request of an operation and, for a read, its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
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
pub struct Operation {
    /// When the operation was called.
    pub call_ns: u64,
    /// When the operation returned.
    pub return_ns: u64,
    /// The outcome of the operation.
    pub status: Status,
    /// The request and, for a read, its result.
    pub action: Action,
}

impl Operation {
    fn show(&self, name: &dyn Fn(u64) -> String) -> String {
        let asked = match self.action {
            Action::Put(value) => format!("put {}", name(value)),
            Action::Get(state) => format!("get of {}", show_state(state, name)),
            Action::Cas { expected, value } => {
                format!("cas from {} to {}", name(expected), name(value))
            }
            Action::Delete => "delete".to_owned(),
        };
        format!(
            "{asked}, called at {} ns, returned at {} ns",
            self.call_ns, self.return_ns
        )
    }
}

fn show_state(state: State, name: &dyn Fn(u64) -> String) -> String {
    state.map_or_else(|| "nothing".to_owned(), name)
}

/// The result of a linearizability check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order of the operations exists.
    Linearizable,
    /// No valid order exists. The finding names the operation that cannot be ordered.
    Not(Box<Finding>),
    /// The search exceeded its budget.
    Undecided,
}

/// The value of a register, or `None` if it is absent.
type State = Option<u64>;

/// A register state, together with the pending operations that have already taken effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    state: State,
    done: BTreeSet<usize>,
}

/// Checks the operations on one register, which is initially absent. `format_value` formats a value
/// for messages.
pub fn check(key: &str, operations: &[Operation], name: &dyn Fn(u64) -> String) -> Verdict {
    let kept = relevant(operations);
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (number, operation) in kept.iter().enumerate() {
        events.push((operation.call_ns, false, number));
        if operation.status == Status::Ok {
            events.push((operation.return_ns, true, number));
        }
    }
    events.sort_unstable();
    let mut search = Search::new(&kept);
    for (_, returns, number) in events {
        if !returns {
            search.open.insert(number);
        } else if let Err(end) = search.returned(number) {
            return search.verdict(end, key, number, name);
        }
    }
    Verdict::Linearizable
}

/// Returns the operations without those that certainly had no effect or that the search can ignore.
fn relevant(operations: &[Operation]) -> Vec<Operation> {
    let acknowledged = operations
        .iter()
        .filter(|operation| operation.status == Status::Ok);
    let observed = acknowledged.filter_map(|operation| match operation.action {
        Action::Get(value) => value,
        Action::Cas { expected, .. } => Some(expected),
        Action::Put(_) | Action::Delete => None,
    });
    let observed: BTreeSet<u64> = observed.collect();
    let kept = operations
        .iter()
        .filter(|operation| match operation.status {
            Status::Ok => true,
            Status::Fail => false,
            Status::Info => match operation.action {
                Action::Put(value) | Action::Cas { value, .. } => observed.contains(&value),
                Action::Get(_) => false,
                Action::Delete => true,
            },
        });
    kept.copied().collect()
}

/// The reason why a search stopped early.
enum End {
    NoOrder,
    TooMany,
}

struct Search<'a> {
    operations: &'a [Operation],
    steps_left: usize,
    open: BTreeSet<usize>,
    configurations: BTreeSet<Configuration>,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Operation]) -> Self {
        let first = Configuration {
            state: None,
            done: BTreeSet::new(),
        };
        Self {
            operations,
            steps_left: STEPS_MAX,
            open: BTreeSet::new(),
            configurations: BTreeSet::from([first]),
        }
    }

    fn verdict(&self, end: End, key: &str, number: usize, name: &dyn Fn(u64) -> String) -> Verdict {
        let returned = self.operations.get(number);
        let (End::NoOrder, Some(returned)) = (end, returned) else {
            return Verdict::Undecided;
        };
        let message = format!(
            "not linearizable: no order of the operations on key {key:?} explains this operation: {}",
            returned.show(name)
        );
        let states = self.configurations.iter().map(|found| {
            format!(
                "possible value of the key during the non-linearizable operation: {}",
                show_state(found.state, name)
            )
        });
        let states: BTreeSet<String> = states.collect();
        let open = self.open.iter().filter(|other| **other != number);
        let open = open.filter_map(|number| self.operations.get(*number));
        let open = open.map(|operation| format!("concurrent operation: {}", operation.show(name)));
        let details = states.into_iter().chain(open).collect();
        let finding = Finding::new(Anomaly::NotLinearizable, returned.return_ns, message);
        Verdict::Not(Box::new(finding.with(details)))
    }

    fn returned(&mut self, number: usize) -> Result<(), End> {
        let mut found: BTreeSet<Configuration> = BTreeSet::new();
        let mut met: BTreeSet<Configuration> = BTreeSet::new();
        let mut open: Vec<Configuration> = self.configurations.iter().cloned().collect();
        while let Some(mut next) = open.pop() {
            self.spend(1)?;
            self.read_all(&mut next);
            if next.done.remove(&number) {
                found.insert(next);
            } else if met.insert(next.clone()) {
                open.extend(self.successors(&next));
            }
            if met.len() > CONFIGURATIONS_MAX {
                return Err(End::TooMany);
            }
        }
        if found.is_empty() {
            return Err(End::NoOrder);
        }
        self.open.remove(&number);
        self.configurations = self.needed(found)?;
        Ok(())
    }

    fn spend(&mut self, steps: usize) -> Result<(), End> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(End::TooMany)?;
        Ok(())
    }

    /// Lets every pending read that matches the configuration's state take effect.
    fn read_all(&self, configuration: &mut Configuration) {
        let fit = self
            .open
            .iter()
            .filter(|number| self.action(**number) == Some(Action::Get(configuration.state)));
        let fit: Vec<usize> = fit.copied().collect();
        configuration.done.extend(fit);
    }

    fn action(&self, number: usize) -> Option<Action> {
        self.operations
            .get(number)
            .map(|operation| operation.action)
    }

    fn successors(&self, from: &Configuration) -> Vec<Configuration> {
        let mut next = Vec::new();
        let mut deletes = false;
        for number in self.open.difference(&from.done) {
            let Some(operation) = self.operations.get(*number) else {
                continue;
            };
            let is_spare = operation.action == Action::Delete && operation.status == Status::Info;
            if is_spare && std::mem::replace(&mut deletes, true) {
                continue;
            }
            if let Some(state) = apply(operation.action, from.state, is_spare) {
                let mut done = from.done.clone();
                done.insert(*number);
                next.push(Configuration { state, done });
            }
        }
        next
    }

    /// Removes each configuration that has used more writes with an unknown outcome than another
    /// configuration with the same state.
    fn needed(&mut self, found: BTreeSet<Configuration>) -> Result<BTreeSet<Configuration>, End> {
        let operations = self.operations;
        let is_known = |number: &usize| {
            let operation = operations.get(*number);
            operation.is_some_and(|operation| operation.status == Status::Ok)
        };
        // One configuration can replace another only if they differ in nothing but writes with an
        // unknown outcome.
        let mut alike: BTreeMap<(State, Vec<usize>), Vec<Configuration>> = BTreeMap::new();
        for one in found {
            let known = one.done.iter().copied().filter(is_known).collect();
            alike.entry((one.state, known)).or_default().push(one);
        }
        let mut needed = BTreeSet::new();
        for group in alike.into_values() {
            self.spend(group.len().saturating_mul(group.len()))?;
            let is_spare = |other: &&Configuration| {
                let mut better = group.iter().filter(|one| one != other);
                better.any(|one| one.done.is_subset(&other.done))
            };
            needed.extend(group.iter().filter(|other| !is_spare(other)).cloned());
        }
        Ok(needed)
    }
}

/// Returns the state after `action`, or `None` if the action cannot or need not take effect.
fn apply(action: Action, state: State, is_spare: bool) -> Option<State> {
    match action {
        Action::Put(value) => Some(Some(value)),
        Action::Get(_) => None,
        Action::Cas { expected, value } => (state == Some(expected)).then_some(Some(value)),
        Action::Delete => (!is_spare || state.is_some()).then_some(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ok(call_ns: u64, return_ns: u64, action: Action) -> Operation {
        Operation {
            call_ns,
            return_ns,
            status: Status::Ok,
            action,
        }
    }

    const fn info(call_ns: u64, action: Action) -> Operation {
        Operation {
            call_ns,
            return_ns: call_ns + 1,
            status: Status::Info,
            action,
        }
    }

    fn judge(operations: &[Operation]) -> bool {
        match check("k", operations, &|value| value.to_string()) {
            Verdict::Linearizable => true,
            Verdict::Not(_) => false,
            Verdict::Undecided => panic!("undecided"),
        }
    }

    #[test]
    fn a_stale_read_is_found_and_a_concurrent_one_passes() {
        let writes = [ok(0, 1, Action::Put(1)), ok(2, 5, Action::Put(2))];
        assert!(judge(&[
            writes[0],
            writes[1],
            ok(3, 4, Action::Get(Some(1)))
        ]));
        assert!(!judge(&[
            writes[0],
            writes[1],
            ok(6, 7, Action::Get(Some(1)))
        ]));
    }

    #[test]
    fn reads_that_go_back_and_forth_between_concurrent_writes_are_found() {
        let writes = [ok(0, 9, Action::Put(1)), ok(0, 9, Action::Put(2))];
        let get = |at, value| ok(at, at + 1, Action::Get(Some(value)));
        assert!(judge(&[writes[0], writes[1], get(10, 1), get(12, 1)]));
        assert!(!judge(&[writes[0], writes[1], get(10, 1), get(12, 2)]));
    }

    #[test]
    fn a_compare_and_set_needs_what_it_expects() {
        let cas = |at, expected, value| ok(at, at + 1, Action::Cas { expected, value });
        let put = ok(0, 1, Action::Put(1));
        assert!(judge(&[put, cas(2, 1, 2), cas(4, 2, 3)]));
        assert!(!judge(&[put, cas(2, 1, 2), cas(4, 1, 3)]));
    }

    #[test]
    fn a_write_of_unknown_outcome_may_take_effect_late_or_never() {
        let put = ok(0, 1, Action::Put(1));
        let late = info(2, Action::Put(2));
        assert!(judge(&[put, late, ok(5, 6, Action::Get(Some(1)))]));
        assert!(judge(&[
            put,
            late,
            ok(5, 6, Action::Get(Some(1))),
            ok(7, 8, Action::Get(Some(2)))
        ]));
        assert!(!judge(&[
            put,
            late,
            ok(5, 6, Action::Get(Some(2))),
            ok(7, 8, Action::Get(Some(1)))
        ]));
    }

    #[test]
    fn many_deletes_of_unknown_outcome_do_not_make_the_search_explode() {
        let mut operations: Vec<Operation> = (0..200).map(|at| info(at, Action::Delete)).collect();
        for round in 0..100 {
            let at = 1000 + 10 * round;
            operations.push(ok(at, at + 1, Action::Put(round)));
            operations.push(ok(at + 2, at + 3, Action::Get(None)));
        }
        assert!(judge(&operations));
        operations.push(ok(9000, 9001, Action::Get(Some(0))));
        assert!(!judge(&operations));
    }

    #[test]
    fn a_search_that_would_not_end_is_given_up() {
        let operations: Vec<Operation> = (0..4_000)
            .map(|at| ok(at, at + 14, Action::Put(at)))
            .collect();
        let verdict = check("k", &operations, &|value| value.to_string());
        assert_eq!(verdict, Verdict::Undecided);
    }

    #[test]
    fn a_failed_write_that_is_read_is_found() {
        let failed = Operation {
            status: Status::Fail,
            ..ok(0, 1, Action::Put(7))
        };
        assert!(!judge(&[failed, ok(2, 3, Action::Get(Some(7)))]));
    }
}
