//! Finds the siblings that are concurrent with a put or a delete, but add nothing that it had not seen.
//!
//! A zone removes them with an ordinary write. If each zone only dropped them, the result would depend on
//! the order in which the writes arrive.

use crate::version_grouping::is_retry;
use crate::{CausalContext, Content, CounterState, Sibling, SiblingSet};

impl SiblingSet {
    /// Returns a context that covers the counters which the key's values and tombstones have reset completely.
    ///
    /// A TTL change of a counter is a copy of it, which would otherwise revive it after a concurrent delete,
    /// or conflict with a concurrent put.
    pub fn cancelled_counters(&self) -> CausalContext {
        let resets = || {
            self.siblings()
                .iter()
                .filter(|one| !one.content.is_counter())
        };
        if resets().all(|one| one.content.counter_state().is_none()) {
            return CausalContext::new();
        }

        let without = CounterState::from_siblings(resets());
        let adding_nothing = self.siblings().iter().filter(|counter| {
            matches!(counter.content, Content::Counter(_))
                && CounterState::from_siblings(resets().chain([*counter])) == without
        });
        Sibling::context_of(adding_nothing)
    }

    /// Returns a context that covers the other attempts of the operations that `replaced` covers. A client whose zone
    /// fails during a put repeats it in another, and never learns the dot of the first attempt.
    pub fn other_attempts(&self, replaced: &CausalContext) -> CausalContext {
        let is_replaced = |one: &&Sibling| replaced.covers(one.dot);
        let is_repeated = |one: &&Sibling| {
            let mut attempts = self.siblings().iter().filter(is_replaced);
            !is_replaced(one) && attempts.any(|other| is_retry(one, other))
        };
        Sibling::context_of(self.siblings().iter().filter(is_repeated))
    }
}
