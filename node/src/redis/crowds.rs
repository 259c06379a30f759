//! Batches concurrent scripts on the same keys, for example when many users log in at the same
//! time.
//!
//! While one script runs, the others queue up, and they then run together as one transaction. A
//! script on a hot key therefore waits for at most two commits. The request that runs a batch is
//! called its leader.
//!
//! Invariants:
//! * A request that has joined a batch receives the outcome of that batch. It never times out with
//!   an error that reports no effect.
//! * A leader always passes leadership to the next waiter, whether it succeeds, fails or is
//!   cancelled.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Redis;
use super::asking::Asker;
use super::read_set::Watched;
use super::reply::Reply;
use super::steps::Step;
use super::transaction::{Done, contended};
use crate::access::Rights;
use crate::limits::REDIS_CROWD_MAX;

/// Identifies a queue of scripts: the keyspace, and the keys that the scripts declare.
type Place = (String, BTreeSet<Bytes>);

type Outcome = Result<Done, Reply>;

/// The message that wakes a waiting request.
enum Word {
    /// The request is now the leader and must run the next batch.
    Front(Front),
    /// The request ran in another leader's batch, with this outcome.
    Done(Outcome),
}

struct Waiting {
    id: u64,
    steps: Vec<Step>,
    rights: Arc<Rights>,
    word: oneshot::Sender<Word>,
}

#[derive(Default)]
struct Table {
    next: u64,
    /// The requests that wait behind each leader. A queue exists only while it has a leader.
    places: BTreeMap<Place, VecDeque<Waiting>>,
}

/// The queues of the scripts that wait to be batched on this node.
#[derive(Default)]
pub(super) struct Crowds(Mutex<Table>);

impl Crowds {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the caller the leader if the queue has none. Otherwise adds the caller to the queue,
    /// and returns its waiter id and the receiver for its wakeup.
    fn enter(
        self: &Arc<Self>,
        place: &Place,
        steps: &[Step],
        rights: &Arc<Rights>,
    ) -> Result<Front, (u64, oneshot::Receiver<Word>)> {
        let mut table = self.table();
        table.next += 1;
        let id = table.next;
        let Some(waiting) = table.places.get_mut(place) else {
            table.places.insert(place.clone(), VecDeque::new());
            return Ok(Front::new(self, place));
        };
        let (word, heard) = oneshot::channel();
        waiting.push_back(Waiting {
            id,
            steps: steps.to_vec(),
            rights: Arc::clone(rights),
            word,
        });
        Err((id, heard))
    }

    /// Removes a waiter from its queue. Returns `false` if it is too late, because the waiter has
    /// already been dequeued.
    fn leave(&self, place: &Place, id: u64) -> bool {
        let mut table = self.table();
        let waiting = table.places.get_mut(place);
        waiting.is_some_and(|waiting| {
            let before = waiting.len();
            waiting.retain(|one| one.id != id);
            waiting.len() < before
        })
    }
}

/// The leadership of one queue. Dropping the guard passes leadership to the next waiter.
struct Front {
    crowds: Arc<Crowds>,
    place: Place,
    is_over: bool,
}

impl Front {
    fn new(crowds: &Arc<Crowds>, place: &Place) -> Self {
        Self {
            crowds: Arc::clone(crowds),
            place: place.clone(),
            is_over: false,
        }
    }

    /// Dequeues the waiters that join the leader's batch: a bounded number of those that have the
    /// same permissions as the leader.
    fn company(&self, rights: &Rights) -> Vec<Waiting> {
        let mut table = self.crowds.table();
        let Some(waiting) = table.places.get_mut(&self.place) else {
            return Vec::new();
        };
        let mut company = Vec::new();
        for one in std::mem::take(waiting) {
            if company.len() < REDIS_CROWD_MAX && one.rights.held() == rights.held() {
                company.push(one);
            } else {
                waiting.push_back(one);
            }
        }
        company
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let mut table = self.crowds.table();
        while let Some(next) = table
            .places
            .get_mut(&self.place)
            .and_then(VecDeque::pop_front)
        {
            let front = Self::new(&self.crowds, &self.place);
            match next.word.send(Word::Front(front)) {
                Ok(()) => return,
                // This waiter has been dropped, so try the next one.
                Err(Word::Front(mut front)) => front.is_over = true,
                Err(Word::Done(_)) => {}
            }
        }
        table.places.remove(&self.place);
    }
}

impl Asker<'_> {
    /// Runs a transaction that contains scripts, in a batch with concurrent transactions on the
    /// same keys if possible.
    pub(super) async fn in_company(&self, steps: Vec<Step>, door: &Redis) -> Outcome {
        let keys: BTreeSet<Bytes> = steps.iter().flat_map(Step::keys).cloned().collect();
        if keys.is_empty() || steps.iter().all(Step::reads_only) {
            return self.transact(steps, &Watched::new(), door).await;
        }
        let place = (self.keyspace.to_owned(), keys);
        let front = match door.crowds.enter(&place, &steps, &self.rights) {
            Ok(front) => front,
            Err((id, mut heard)) => {
                let word = match timeout(self.left(), &mut heard).await {
                    Ok(word) => word,
                    Err(_elapsed) if door.crowds.leave(&place, id) => return Err(contended()),
                    Err(_elapsed) => heard.await,
                };
                match word {
                    Ok(Word::Front(front)) => front,
                    Ok(Word::Done(outcome)) => return outcome,
                    Err(_gone) => {
                        let message = "UNKNOWN the script may have been applied: it ran in a batch with other scripts, and the batch returned \
                             no result";
                        return Err(Reply::error(message));
                    }
                }
            }
        };
        let company = front.company(&self.rights);
        self.anew().lead(steps, company, door).await
    }

    /// Runs the leader's steps and those of its followers as one transaction, and sends each
    /// follower its replies.
    async fn lead(&self, own: Vec<Step>, company: Vec<Waiting>, door: &Redis) -> Outcome {
        if company.is_empty() {
            return self.transact(own, &Watched::new(), door).await;
        }
        let others = company.iter().flat_map(|one| one.steps.iter().cloned());
        let all = own.iter().cloned().chain(others).collect();
        let (replies, has_written) = match self.transact(all, &Watched::new(), door).await {
            Ok(done) => done,
            Err(Reply::Error(why)) if why.starts_with("ERR ") => {
                return self.one_by_one(own, company, door).await;
            }
            Err(refusal) => {
                for one in company {
                    one.tell(Err(refusal.clone()));
                }
                return Err(refusal);
            }
        };
        let mut replies = replies.unwrap_or_default().into_iter();
        let mut take = |count| (Some(replies.by_ref().take(count).collect()), has_written);
        let done = take(own.len());
        for one in company {
            let done = take(one.steps.len());
            one.tell(Ok(done));
        }
        Ok(done)
    }

    /// Runs each member of a failed batch as a separate transaction, so that an error caused by one
    /// member does not affect the others.
    async fn one_by_one(&self, own: Vec<Step>, company: Vec<Waiting>, door: &Redis) -> Outcome {
        let alone = |steps| async {
            let asker = self.anew();
            asker.transact(steps, &Watched::new(), door).await
        };
        let others = company.into_iter().map(|one| async {
            let outcome = alone(one.steps.clone()).await;
            one.tell(outcome);
        });
        let (outcome, _) = tokio::join!(alone(own), join_all(others));
        outcome
    }
}

impl Waiting {
    fn tell(self, outcome: Outcome) {
        // The send fails only if the waiter has been dropped and no longer needs the outcome.
        let _unheard = self.word.send(Word::Done(outcome)).is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place() -> Place {
        ("ks".to_owned(), BTreeSet::from([Bytes::from_static(b"a")]))
    }

    fn enter(crowds: &Arc<Crowds>) -> Result<Front, (u64, oneshot::Receiver<Word>)> {
        let rights = Arc::new(Rights::all().clone());
        crowds.enter(&place(), &[Step::Said(Reply::OK)], &rights)
    }

    #[tokio::test]
    async fn the_first_goes_alone_and_those_who_wait_go_together() {
        let crowds = Arc::new(Crowds::default());
        let first = enter(&crowds).ok().unwrap();
        let behind: Vec<_> = (0..3).map(|_| enter(&crowds).err().unwrap()).collect();
        assert!(crowds.leave(&place(), behind[1].0));
        drop(first);
        let mut behind = behind.into_iter();
        let Ok(Word::Front(front)) = behind.next().unwrap().1.await else {
            panic!("no turn")
        };
        let company = front.company(Rights::all());
        assert_eq!(company.len(), 1);
        let last = behind.next_back().unwrap();
        assert!(
            !crowds.leave(&place(), last.0),
            "it goes with the one in front"
        );
        drop((front, company));
        assert!(enter(&crowds).is_ok(), "nobody is there any more");
    }

    #[tokio::test]
    async fn whoever_has_gone_is_passed_over() {
        let crowds = Arc::new(Crowds::default());
        let first = enter(&crowds).ok().unwrap();
        drop(enter(&crowds).err().unwrap());
        let last = enter(&crowds).err().unwrap();
        drop(first);
        assert!(matches!(last.1.await, Ok(Word::Front(_))));
        assert!(enter(&crowds).is_ok());
    }
}
