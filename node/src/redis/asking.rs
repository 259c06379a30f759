//! Sends the operations of Redis clients to the `KvService` that also serves gRPC, so that the same
//! validation, permissions, limits and metrics apply.
//!
//! This module retries an operation that had no effect and may succeed later. It also retries a
//! write whose outcome is unknown, with the same op id, so that the write takes effect only once.
//! Redis clients cannot do that: most of them resend a command that got no reply as a new command.
//!
//! | module | responsibility |
//! |---|---|
//! | `retries` | tracks the failed attempts of one operation |
//! | `pipeline` | delivers the results of concurrent operations in request order |
//! | `scan`, `cursors` | operations on all keys of a keyspace; the cursors of `SCAN` |
//! | `wait` | `WAIT` |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::catalog::level::Level;
use meridian_proto::kv::v1 as kv;

use super::retries::{Retries, pause_after};
use super::telling::Telling;
use crate::access::Rights;
use crate::convert::Failure;
use crate::service::CallContext;
use crate::service::{KvService, Single, Worded};

/// The result of one operation.
pub(super) type Answer = Result<Worded, Box<kv::Error>>;

/// A handle for calling the service on behalf of a client: the keyspace, the client's permissions,
/// and the deadline of the current commands.
#[derive(Debug)]
pub(super) struct Asker<'a> {
    pub(super) service: &'a KvService,
    pub(super) keyspace: &'a str,
    pub(super) rights: Arc<Rights>,
    patience: Duration,
    until: Instant,
}

impl<'a> Asker<'a> {
    pub(super) fn new(
        service: &'a KvService,
        keyspace: &'a str,
        rights: Arc<Rights>,
        patience: Duration,
    ) -> Self {
        Self {
            service,
            keyspace,
            rights,
            patience,
            until: Instant::now() + patience,
        }
    }

    /// Returns a copy whose timeout starts now. Commands that process many pages use one copy per
    /// page.
    pub(super) fn anew(&self) -> Self {
        Self::new(
            self.service,
            self.keyspace,
            Arc::clone(&self.rights),
            self.patience,
        )
    }

    /// Returns the `eventual` read level if this zone has only a mirror of the keyspace, because
    /// mirrors support no other level.
    pub(super) fn level_at_mirror(&self) -> Option<kv::ReadLevel> {
        self.service.mirrors(self.keyspace).then(|| kv::ReadLevel {
            kind: kv::read_level::Kind::Eventual.into(),
            ..kv::ReadLevel::default()
        })
    }

    /// Returns whether every node of the cluster supports the feature level `level`.
    pub(super) fn has_level(&self, level: Level) -> bool {
        self.service.calls.shared.catalog().level >= level
    }

    pub(super) fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Executes the operations concurrently and returns their results. Operations on the same key
    /// take effect in order.
    pub(super) async fn ask(&self, singles: &[Single]) -> Vec<Answer> {
        let mut answers = Vec::with_capacity(singles.len());
        self.ask_each(singles, |answer| answers.push(answer)).await;
        answers
    }

    /// Like `execute_all`, but passes the results to `on_result` in order, each as soon as it is
    /// final.
    pub(super) async fn ask_each(&self, singles: &[Single], tell: impl FnMut(Answer) + Send) {
        let mut telling = Telling::new(singles.len(), tell);
        let mut places: Vec<usize> = (0..singles.len()).collect();
        let mut asked = singles.to_vec();
        let mut retries: BTreeMap<usize, Retries> = BTreeMap::new();
        loop {
            let take = |nth: usize, mut answer: Answer| {
                let Some(&place) = places.get(nth) else {
                    return;
                };
                if let Err(error) = &mut answer {
                    let is_write = singles.get(place).is_none_or(Single::writes);
                    retries.entry(place).or_default().record(error, is_write);
                }
                telling.take(place, answer, is_open);
            };
            self.once(asked, take).await;
            let again = again(singles, telling.untold());
            let pause = again.iter().map(|(_, pause)| *pause).max();
            let Some(pause) = pause.filter(|pause| *pause < self.left()) else {
                return telling.settle(singles.len());
            };
            places = again.iter().map(|(place, _)| *place).collect();
            telling.settle(places.first().copied().unwrap_or_default());
            tokio::time::sleep(pause).await;
            asked = anew(singles, &places, telling.untold());
        }
    }

    /// Executes one operation and returns its result.
    pub(super) async fn ask_one(&self, single: Single) -> Answer {
        let answer = self.ask(&[single]).await.pop();
        answer.unwrap_or_else(|| Err(Box::new(Failure::unanswered(None).into_wire())))
    }

    /// Sends the operations once, without retries. Passes each result to `on_result` as it arrives,
    /// with the index of its operation.
    async fn once(&self, singles: Vec<Single>, mut tell: impl FnMut(usize, Answer) + Send) {
        let count = singles.len();
        let by = CallContext {
            rights: &self.rights,
            timeout: self.left(),
        };
        let told = |place, answer: Result<Worded, Failure>| {
            tell(
                place,
                answer.map_err(|failure| Box::new(failure.into_wire())),
            );
        };
        let asked = self.service.each_single(self.keyspace, singles, by, told);
        if let Err(failure) = asked.await {
            let refusal = Box::new(failure.into_wire());
            for place in 0..count {
                tell(place, Err(refusal.clone()));
            }
        }
    }
}

/// Returns whether the result is an error after which the operation may be retried, so that the
/// result is not final.
fn is_open(answer: &Answer) -> bool {
    answer
        .as_ref()
        .is_err_and(|error| pause_after(error).is_some())
}

/// Returns copies of the operations at `indexes` for a retry. Each copy has the op id of its
/// earlier attempt.
fn anew<'a>(
    singles: &[Single],
    places: &[usize],
    answers: impl Iterator<Item = (usize, &'a Answer)>,
) -> Vec<Single> {
    let again = answers.filter(|(place, _)| places.contains(place));
    let named = again.filter_map(|(place, answer)| {
        let op_id = answer.as_ref().err()?.op_id.clone();
        singles.get(place).map(|single| single.named(op_id))
    });
    named.collect()
}

/// Returns the indexes of the operations to retry, each with the delay before its retry.
///
/// A write is not retried if a later write to the same key has succeeded, because the retry would
/// undo that write.
fn again<'a>(
    singles: &'a [Single],
    answers: impl DoubleEndedIterator<Item = (usize, &'a Answer)>,
) -> Vec<(usize, Duration)> {
    let mut again = Vec::new();
    let mut written: Vec<&Bytes> = Vec::new();
    for (place, answer) in answers.rev() {
        let Some(single) = singles.get(place) else {
            continue;
        };
        let key = single.key();
        match answer {
            Ok(_) => written.extend(key.filter(|_| single.writes())),
            Err(error) => {
                let is_overtaken = key.is_some_and(|key| written.contains(&key));
                let pause = pause_after(error).filter(|_| !(is_overtaken && single.writes()));
                again.extend(pause.map(|pause| (place, pause)));
            }
        }
    }
    again.reverse();
    again
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> Single {
        Single::Put(kv::Put {
            key: key.into(),
            ..kv::Put::default()
        })
    }

    fn refused(effect: kv::Effect, reason: &str) -> Answer {
        Err(Box::new(kv::Error {
            reason: reason.to_owned(),
            effect: effect.into(),
            retryable: true,
            ..kv::Error::default()
        }))
    }

    fn places(singles: &[Single], answers: &[Answer]) -> Vec<usize> {
        let again = again(singles, answers.iter().enumerate()).into_iter();
        again.map(|(place, _)| place).collect()
    }

    #[test]
    fn a_write_that_a_later_one_has_overtaken_is_not_tried_again() {
        let singles = [put("a"), put("b"), put("a"), put("a")];
        let done = || Ok(Worded::Write(kv::WriteResponse::default()));
        let lost = || refused(kv::Effect::None, "NOT_LEADER");
        let answers = [lost(), lost(), done(), lost()];
        assert_eq!(places(&singles, &answers), [1, 3]);
    }

    #[test]
    fn what_may_have_had_an_effect_is_tried_again_as_the_same_alone() {
        let unknown = refused(kv::Effect::Unknown, "OUTCOME_UNKNOWN");
        let mut named = unknown.clone();
        if let Err(error) = &mut named {
            error.op_id = Some(kv::OpId::default());
        }
        let ending = refused(kv::Effect::None, "DRAINING");
        let singles = [put("a"), put("b"), put("c")];
        assert_eq!(places(&singles, &[unknown, named, ending]), [1]);
    }
}
