//! Lets the transactions of one node that share keys take turns, in the order of their arrival.
//!
//! A transaction whose turn has come may take waiting ones along, as *followers*. The queue does not exclude
//! other nodes, so each commit is still validated.
//!
//! Invariants:
//! * A key belongs to at most one turn.
//! * No waiter gets a turn before an earlier one that shares a key with it.
//! * A turn is always passed on, whether its holder succeeds, fails or is cancelled.
//!
//! Memory bound: each connection has at most one transaction here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// A keyspace and one of its keys.
pub(super) type QueueKey = (Arc<str>, Bytes);

/// The message that ends a wait. `T` is a transaction, and `R` its result.
pub(super) enum Wakeup<T, R> {
    /// The waiter gets its transaction back, and runs it.
    Turn(Turn<T, R>, T),
    /// Another transaction has taken the waiter's along.
    Finished(R),
}

/// A transaction that waits for its turn.
pub(super) struct Waiter<T, R> {
    id: u64,
    keys: BTreeSet<QueueKey>,
    pub(super) transaction: T,
    wakeup: oneshot::Sender<Wakeup<T, R>>,
}

impl<T, R> Waiter<T, R> {
    pub(super) fn finish(self, result: R) {
        // The send fails only if the receiver has been dropped.
        drop(self.wakeup.send(Wakeup::Finished(result)));
    }
}

struct QueueState<T, R> {
    last_id: u64,
    held: BTreeSet<QueueKey>,
    /// The number of waiters for each key.
    wanted: BTreeMap<QueueKey, usize>,
    waiters: VecDeque<Waiter<T, R>>,
}

impl<T, R> QueueState<T, R> {
    /// Removes the waiters for which `is_taken` holds, visiting them from the first to the last.
    fn take(
        &mut self,
        mut is_taken: impl FnMut(&Waiter<T, R>, &mut BTreeSet<QueueKey>) -> bool,
    ) -> Vec<Waiter<T, R>> {
        let mut taken = Vec::new();
        for waiter in std::mem::take(&mut self.waiters) {
            if is_taken(&waiter, &mut self.held) {
                taken.push(waiter);
            } else {
                self.waiters.push_back(waiter);
            }
        }

        for key in taken.iter().flat_map(|waiter| &waiter.keys) {
            match self.wanted.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => drop(self.wanted.remove(key)),
            }
        }
        taken
    }

    fn is_wanted(&self, keys: &BTreeSet<QueueKey>) -> bool {
        !self.wanted.is_empty() && keys.iter().any(|key| self.wanted.contains_key(key))
    }
}

/// The turns and the waiters of one node.
pub(crate) struct KeyQueue<T, R>(Mutex<QueueState<T, R>>);

impl<T, R> Default for KeyQueue<T, R> {
    fn default() -> Self {
        Self(Mutex::new(QueueState {
            last_id: 0,
            held: BTreeSet::new(),
            wanted: BTreeMap::new(),
            waiters: VecDeque::new(),
        }))
    }
}

/// The result of entering the queue.
pub(super) enum Entered<T, R> {
    Turn(Turn<T, R>, T),
    /// The waiter's id, and the receiver of its wakeup.
    Waiting(u64, oneshot::Receiver<Wakeup<T, R>>),
}

impl<T, R> KeyQueue<T, R> {
    pub(super) fn enter(
        self: &Arc<Self>,
        keys: BTreeSet<QueueKey>,
        transaction: T,
    ) -> Entered<T, R> {
        let mut state = self.lock();
        if state.held.is_disjoint(&keys) && !state.is_wanted(&keys) {
            state.held.extend(keys.iter().cloned());
            return Entered::Turn(self.turn(keys), transaction);
        }

        for key in &keys {
            *state.wanted.entry(key.clone()).or_default() += 1;
        }
        state.last_id += 1;
        let (id, (wakeup, receiver)) = (state.last_id, oneshot::channel());
        state.waiters.push_back(Waiter {
            id,
            keys,
            transaction,
            wakeup,
        });
        Entered::Waiting(id, receiver)
    }

    /// Removes a waiter. Returns `false` if it is too late, so that a wakeup follows.
    pub(super) fn leave(self: &Arc<Self>, id: u64) -> bool {
        let mut state = self.lock();
        let has_left = !state.take(|waiter, _| waiter.id == id).is_empty();
        self.pass_turns(state);
        has_left
    }

    /// Gives a turn to each waiter whose keys are free, and not wanted by an earlier one.
    fn pass_turns(self: &Arc<Self>, mut state: MutexGuard<'_, QueueState<T, R>>) {
        let mut reserved = BTreeSet::new();
        let next = state.take(|waiter, held| {
            let is_free = held.is_disjoint(&waiter.keys) && reserved.is_disjoint(&waiter.keys);
            let taken = if is_free { held } else { &mut reserved };
            taken.extend(waiter.keys.iter().cloned());
            is_free
        });
        drop(state);

        for waiter in next {
            // If the waiter is gone, dropping its turn passes that on.
            let turn = Wakeup::Turn(self.turn(waiter.keys), waiter.transaction);
            drop(waiter.wakeup.send(turn));
        }
    }

    fn turn(self: &Arc<Self>, keys: BTreeSet<QueueKey>) -> Turn<T, R> {
        Turn {
            queue: Arc::clone(self),
            keys,
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState<T, R>> {
        self.0.lock()
    }
}

/// The exclusive right to run transactions on some keys. It ends when it is dropped.
pub(super) struct Turn<T, R> {
    queue: Arc<KeyQueue<T, R>>,
    keys: BTreeSet<QueueKey>,
}

impl<T, R> Turn<T, R> {
    /// Takes up to `count_max` waiters that share a key with this turn, for which `fits` holds, and whose
    /// other keys are free. The turn then has those keys too.
    pub(super) fn take_followers(
        &mut self,
        mut count_max: usize,
        fits: impl Fn(&T) -> bool,
    ) -> Vec<Waiter<T, R>> {
        let mut state = self.queue.lock();
        if !state.is_wanted(&self.keys) {
            return Vec::new();
        }

        state.take(|waiter, held| {
            let is_taken = count_max > 0
                && !waiter.keys.is_disjoint(&self.keys)
                && waiter
                    .keys
                    .difference(&self.keys)
                    .all(|key| !held.contains(key))
                && fits(&waiter.transaction);
            if is_taken {
                count_max -= 1;
                held.extend(waiter.keys.iter().cloned());
                self.keys.extend(waiter.keys.iter().cloned());
            }
            is_taken
        })
    }
}

impl<T, R> Drop for Turn<T, R> {
    fn drop(&mut self) {
        let mut state = self.queue.lock();
        for key in &self.keys {
            state.held.remove(key);
        }
        if state.is_wanted(&self.keys) {
            self.queue.pass_turns(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Queue = Arc<KeyQueue<&'static str, ()>>;
    type Receiver = oneshot::Receiver<Wakeup<&'static str, ()>>;

    /// Each letter of `keys` is a key.
    fn enter(queue: &Queue, keys: &'static str) -> Entered<&'static str, ()> {
        let key = |letter: u8| (Arc::from("ks"), Bytes::from(vec![letter]));
        queue.enter(keys.bytes().map(key).collect(), keys)
    }

    fn hold(queue: &Queue, keys: &'static str) -> Turn<&'static str, ()> {
        let Entered::Turn(turn, _) = enter(queue, keys) else {
            panic!("{keys} must wait")
        };
        turn
    }

    fn wait(queue: &Queue, keys: &'static str) -> (u64, Receiver) {
        let Entered::Waiting(id, receiver) = enter(queue, keys) else {
            panic!("{keys} need not wait")
        };
        (id, receiver)
    }

    fn turn_of(receiver: &mut Receiver) -> Turn<&'static str, ()> {
        let Ok(Wakeup::Turn(turn, _)) = receiver.try_recv() else {
            panic!("no turn")
        };
        turn
    }

    #[test]
    fn waiters_that_share_any_key_follow_unless_another_turn_has_one() {
        let queue = Queue::default();
        let (first, other) = (hold(&queue, "a"), hold(&queue, "z"));
        let mut waiters = ["ab", "ac", "az", "cd", "a"].map(|keys| wait(&queue, keys));
        drop(first);

        let mut turn = turn_of(&mut waiters[0].1);
        let followers = turn.take_followers(2, |_| true);
        let taken: Vec<&str> = followers.iter().map(|waiter| waiter.transaction).collect();
        assert_eq!(taken, ["ac", "cd"]);
        assert!(!queue.leave(waiters[1].0));

        drop((turn, other));
        assert!(waiters[4].1.try_recv().is_err());
        drop(turn_of(&mut waiters[2].1));
        drop(turn_of(&mut waiters[4].1));
        let state = queue.lock();
        assert!(state.held.is_empty() && state.wanted.is_empty());
    }

    #[test]
    fn waiter_for_several_keys_is_not_overtaken_until_it_leaves() {
        let queue = Queue::default();
        let _first = hold(&queue, "a");
        let (both, mut later) = (wait(&queue, "ab"), wait(&queue, "b"));

        assert!(queue.leave(both.0));
        turn_of(&mut later.1);
    }

    #[test]
    fn turn_skips_a_waiter_that_is_gone() {
        let queue = Queue::default();
        let first = hold(&queue, "a");
        drop(wait(&queue, "a"));
        let mut last = wait(&queue, "a");

        drop(first);
        turn_of(&mut last.1);
    }
}
