//! Writes one imported record to the cluster, with retries.
//!
//! If the cluster is overloaded or the outcome is unknown, the write is retried with the same op
//! id, so it cannot take effect twice.

use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_client::{Client, Effect, Error, Fields, Intent, OpId, WriteOptions, reason};

use super::pace::Ticket;
use super::records::Record;

const TRIES_MAX: u32 = 6;
const FIRST_WAIT: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long an import keeps retrying during an outage. A restarting node is available again within
/// this time.
const OUTAGE_MAX: Duration = Duration::from_secs(45);

/// Tracks when the current outage started, that is, since when some writes have been failing with
/// transient errors.
///
/// All records share one timer. With a separate timeout for each record, an import could wait for
/// hours.
#[derive(Default)]
pub(super) struct Outage(Option<Instant>);

impl Outage {
    /// Returns whether `error` indicates an outage that has lasted less than `OUTAGE_MAX`. Starts
    /// the timer on the first such error.
    pub(super) fn is_outlasted(&mut self, error: &Error, now: Instant) -> bool {
        let is_away = is_trouble(error) || error.is_retryable();
        is_away && now.duration_since(*self.0.get_or_insert(now)) < OUTAGE_MAX
    }

    /// Records a successful write. The outage ends when a record that had failed before is stored.
    pub(super) const fn stored(&mut self, sending: &Sending) {
        if sending.tries > 1 {
            self.0 = None;
        }
    }
}

/// A record to be written, with the state that is needed to retry the write.
pub(super) struct Sending {
    pub(super) number: u64,
    pub(super) record: Record,
    pub(super) intent: Intent,
    tries: u32,
    op_id: Option<OpId>,
    wait: Duration,
}

/// The result of one attempt to write a record.
pub(super) struct Sent {
    pub(super) sending: Sending,
    pub(super) ticket: Ticket,
    pub(super) took: Duration,
    pub(super) result: Result<(), Error>,
}

impl Sending {
    pub(super) const fn new(number: u64, record: Record, intent: Intent) -> Self {
        Self {
            number,
            record,
            intent,
            tries: 0,
            op_id: None,
            wait: Duration::ZERO,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.record.key.len() + self.record.value.len()
    }

    pub(super) fn go(mut self, client: Client, ticket: Ticket) -> BoxFuture<'static, Sent> {
        self.tries += 1;
        async move {
            if !self.wait.is_zero() {
                tokio::time::sleep(self.wait).await;
            }
            let options = WriteOptions {
                intent: self.intent.clone(),
                ttl: time_left(&self.record),
                op_id: self.op_id,
                ..WriteOptions::default()
            };
            let (key, value) = (self.record.key.clone(), self.record.value.clone());
            let begun = Instant::now();
            let result = match (&self.record.fields, self.record.expires_at_ms) {
                (Some(fields), at_ms) => {
                    let fields: Fields = fields.iter().collect();
                    put_map(&client, key, fields.until(at_ms), options).await
                }
                (None, Some(at_ms)) => {
                    let put = client.put_until((key, value), at_ms, &options);
                    put.await.map(drop)
                }
                (None, None) => client.put(key, value, &options).await.map(drop),
            };
            Sent {
                took: begun.elapsed(),
                sending: self,
                ticket,
                result,
            }
        }
        .boxed()
    }

    /// Returns whether the write has attempts left and a retry may succeed after `error`.
    pub(super) fn may_go_again(&self, error: &Error) -> bool {
        self.tries < TRIES_MAX && is_trouble(error)
    }

    /// Prepares a retry with the same op id, delayed by exponential backoff or by the delay that
    /// `error` specifies, whichever is longer.
    pub(super) fn again(mut self, error: &Error) -> Self {
        self.op_id = error.op_id().or(self.op_id);
        let doubled = 2_u32.saturating_pow(self.tries.saturating_sub(1));
        let wait = FIRST_WAIT.saturating_mul(doubled).min(WAIT_MAX);
        self.wait = error.retry_after().unwrap_or_default().max(wait);
        self
    }
}

/// Writes a map record. A blind write becomes an overwrite, because an imported record replaces the
/// existing value whatever its type.
async fn put_map(
    client: &Client,
    key: Bytes,
    fields: Fields,
    mut options: WriteOptions,
) -> Result<(), Error> {
    if options.intent == Intent::Blind {
        options.intent = Intent::Overwrite;
    }
    client.change_fields(key, fields, &options).await.map(drop)
}

/// Returns whether `error` is a congestion signal: the cluster is overloaded, the deadline passed,
/// or the outcome is unknown.
pub(super) fn is_trouble(error: &Error) -> bool {
    let reasons = [reason::OVERLOADED, reason::DEADLINE_EXCEEDED];
    error.effect() == Effect::Unknown || reasons.contains(&error.reason())
}

/// Returns the time until the record expires, according to the local clock, or `None` if it has no
/// expiry time.
pub(super) fn time_left(record: &Record) -> Option<Duration> {
    let at = Duration::from_millis(record.expires_at_ms?);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    Some(at.saturating_sub(now.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::kv::v1 as wire;

    use super::*;

    fn sending() -> Sending {
        let record = Record::new(Bytes::from_static(b"k"), Bytes::new()).unwrap();
        Sending::new(1, record, Intent::Blind)
    }

    fn error(reason: &str, effect: wire::Effect) -> Error {
        Error::from(wire::Error {
            reason: reason.to_owned(),
            effect: effect.into(),
            op_id: Some(wire::OpId {
                stamp_ms: 7,
                id: vec![1; 16].into(),
            }),
            ..wire::Error::default()
        })
    }

    #[test]
    fn an_unknown_outcome_is_tried_again_as_the_same_operation() {
        let unknown = error("OUTCOME_UNKNOWN", wire::Effect::Unknown);
        assert!(sending().may_go_again(&unknown));
        let again = sending().again(&unknown);
        assert_eq!(again.op_id, unknown.op_id());
        assert!(again.op_id.is_some() && again.wait >= FIRST_WAIT);
        let overloaded = error("OVERLOADED", wire::Effect::None);
        assert!(sending().may_go_again(&overloaded));
    }

    #[test]
    fn an_outage_is_waited_for_once_and_again_after_it_was_over() {
        let (mut outage, begun) = (Outage::default(), Instant::now());
        let away = Error::from(wire::Error {
            retryable: true,
            ..wire::Error::default()
        });
        assert!(!outage.is_outlasted(&error("NOT_HOME_ZONE", wire::Effect::None), begun));
        assert!(outage.is_outlasted(&away, begun));
        assert!(outage.is_outlasted(&away, begun + Duration::from_secs(40)));
        outage.stored(&sending());
        assert!(!outage.is_outlasted(&away, begun + OUTAGE_MAX));
        outage.stored(&Sending {
            tries: 40,
            ..sending()
        });
        assert!(outage.is_outlasted(&away, begun + OUTAGE_MAX));
    }

    #[test]
    fn what_was_refused_and_what_never_ends_is_not_tried_again() {
        let refused = error("NO_QUORUM", wire::Effect::None);
        assert!(!sending().may_go_again(&refused));
        let mut tired = sending();
        tired.tries = TRIES_MAX;
        let unknown = error("OUTCOME_UNKNOWN", wire::Effect::Unknown);
        assert!(!tired.may_go_again(&unknown));
    }
}
