//! Writes one imported record to the cluster, with retries.
//!
//! If the cluster is overloaded or the outcome is unknown, the write is retried with the same op
//! id, so it cannot take effect twice.

use std::time::{Duration, Instant, SystemTime};

use az::SaturatingAs;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_client::collections::{Member, MemberOp};
use meridian_client::{Client, Context, Effect, Error, Fields, Intent, OpId, WriteOptions, reason};

use super::flow_control::WindowReservation;
use super::records::Record;

/// The most fields that one write may change.
const WRITE_FIELDS_MAX: usize = 2000;

/// The size after which a write takes no further field. With the largest field it stays below the limit of a write.
const WRITE_BYTES: usize = 512 << 10;

const ATTEMPTS_MAX: u32 = 6;
const BACKOFF_INITIAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long an import keeps retrying during an outage. A restarting node is available again within
/// this time.
const OUTAGE_MAX: Duration = Duration::from_secs(45);

/// Tracks when the current outage started, that is, since when some writes have been failing with
/// transient errors.
///
/// All records share one timer. With a separate timeout for each record, an import could wait for
/// hours.
#[derive(Default)]
pub(super) struct OutageTimer(Option<Instant>);

impl OutageTimer {
    /// Returns whether `error` indicates an outage that has lasted less than `OUTAGE_MAX`. Starts
    /// the timer on the first such error.
    pub(super) fn can_keep_waiting(&mut self, error: &Error, now: Instant) -> bool {
        let is_transient = is_congestion(error) || error.is_retryable();
        is_transient && now.duration_since(*self.0.get_or_insert(now)) < OUTAGE_MAX
    }

    /// Records a successful write. The outage ends when a record that had failed before is stored.
    pub(super) const fn on_stored(&mut self, pending: &PendingWrite) {
        if pending.attempts > 1 {
            self.0 = None;
        }
    }
}

/// A record to be written, with the state that is needed to retry the write.
pub(super) struct PendingWrite {
    pub(super) number: u64,
    pub(super) record: Record,
    pub(super) intent: Intent,
    /// Whether the record has expired, and only removes an earlier one.
    pub(super) is_delete: bool,
    /// The number of a map's fields, or of members, that earlier attempts have stored.
    stored_fields: usize,
    attempts: u32,
    op_id: Option<OpId>,
    backoff: Duration,
}

/// The result of one attempt to write a record.
pub(super) struct WriteAttemptResult {
    pub(super) pending: PendingWrite,
    pub(super) reservation: WindowReservation,
    pub(super) latency: Duration,
    pub(super) result: Result<(), Error>,
}

impl PendingWrite {
    pub(super) const fn new(number: u64, record: Record, intent: Intent) -> Self {
        Self {
            number,
            record,
            intent,
            is_delete: false,
            stored_fields: 0,
            attempts: 0,
            op_id: None,
            backoff: Duration::ZERO,
        }
    }

    pub(super) fn delete(number: u64, record: Record) -> Self {
        Self {
            is_delete: true,
            ..Self::new(number, record, Intent::Overwrite)
        }
    }

    pub(super) fn size(&self) -> usize {
        self.record.key.len() + self.record.content_bytes()
    }

    pub(super) fn attempt(
        mut self,
        client: Client,
        reservation: WindowReservation,
    ) -> BoxFuture<'static, WriteAttemptResult> {
        async move {
            let (latency, result) = self.write(&client).await;
            WriteAttemptResult {
                latency,
                pending: self,
                reservation,
                result,
            }
        }
        .boxed()
    }

    /// Writes the record, and retries while the cluster is congested.
    pub(super) async fn store(mut self, client: &Client) -> Result<(), Error> {
        loop {
            match self.write(client).await.1 {
                Err(error) if self.can_retry(&error) => self = self.into_retry(&error),
                result => return result,
            }
        }
    }

    /// Makes one attempt after the backoff. Returns its latency and its result.
    async fn write(&mut self, client: &Client) -> (Duration, Result<(), Error>) {
        self.attempts += 1;
        if !self.backoff.is_zero() {
            tokio::time::sleep(self.backoff).await;
        }

        let options = WriteOptions {
            intent: self.intent.clone(),
            ttl: remaining_ttl(&self.record).filter(|_| !self.is_delete),
            op_id: self.op_id,
            ..WriteOptions::default()
        };
        let (key, value) = (self.record.key.clone(), self.record.value.clone());
        let started_at = Instant::now();
        let result = match (&self.record.fields, self.record.expires_at_ms) {
            // Boxed, so that the future of every plain put is not as large as these.
            _ if self.is_delete => Box::pin(client.delete(key, &options)).await.map(drop),
            _ if self.record.members.is_some() => Box::pin(self.put_members(client, options)).await,
            (Some(_), _) => Box::pin(self.put_map(client, options)).await,
            (None, Some(at_ms)) => {
                let put = client.put_until((key, value), at_ms, &options);
                put.await.map(drop)
            }
            (None, None) => client.put(key, value, &options).await.map(drop),
        };
        (started_at.elapsed(), result)
    }

    /// Writes the remaining fields of a map, in as many writes as they need. With the default intent
    /// (`Intent::Blind`), the first is an overwrite, because an imported record replaces the key's
    /// existing value whatever its type.
    async fn put_map(&mut self, client: &Client, mut options: WriteOptions) -> Result<(), Error> {
        let mut remaining = self
            .record
            .fields
            .iter()
            .flatten()
            .skip(self.stored_fields)
            .peekable();
        while remaining.peek().is_some() {
            let (mut chunk, mut bytes) = (Vec::new(), 0);
            while let Some((name, value)) =
                remaining.next_if(|_| chunk.len() < WRITE_FIELDS_MAX && bytes <= WRITE_BYTES)
            {
                bytes += name.len() + value.len();
                chunk.push((name, value));
            }
            if self.stored_fields > 0 {
                options.intent = Intent::Context(Context::default());
            } else if options.intent == Intent::Blind {
                options.intent = Intent::Overwrite;
            }
            let fields: Fields = chunk.iter().copied().collect();
            client
                .change_fields(
                    &self.record.key,
                    fields.until(self.record.expires_at_ms),
                    &options,
                )
                .await?;
            self.stored_fields += chunk.len();
            (self.op_id, options.op_id) = (None, None);
        }
        Ok(())
    }

    /// Like `put_map`, for the members of a set, a sorted set or a list.
    async fn put_members(
        &mut self,
        client: &Client,
        mut options: WriteOptions,
    ) -> Result<(), Error> {
        while let Some(part) = self
            .record
            .members
            .as_ref()
            .filter(|part| self.stored_fields < part.members.len())
        {
            let mut bytes = 0;
            let fits = |member: &&Member| {
                let has_room = bytes <= WRITE_BYTES;
                bytes += member.value.len();
                has_room
            };
            let chunk: Vec<Member> = part
                .members
                .iter()
                .skip(self.stored_fields)
                .take(WRITE_FIELDS_MAX)
                .take_while(fits)
                .cloned()
                .collect();
            if self.stored_fields > 0 {
                options.intent = Intent::Context(Context::default());
            } else if options.intent == Intent::Blind {
                options.intent = Intent::Overwrite;
            }
            let (count, index) = (
                chunk.len(),
                part.index
                    .saturating_add(self.stored_fields.saturating_as::<u32>()),
            );
            client
                .change_members(
                    &self.record.key,
                    MemberOp::filling(part.collection, index, chunk),
                    self.record.expires_at_ms,
                    &options,
                )
                .await?;
            self.stored_fields += count;
            (self.op_id, options.op_id) = (None, None);
        }
        Ok(())
    }

    /// Returns whether the write has attempts left and a retry may succeed after `error`.
    pub(super) fn can_retry(&self, error: &Error) -> bool {
        self.attempts < ATTEMPTS_MAX && is_congestion(error)
    }

    /// Prepares a retry with the same op id, delayed by exponential backoff or by the delay that
    /// `error` specifies, whichever is longer.
    pub(super) fn into_retry(mut self, error: &Error) -> Self {
        self.op_id = error.op_id().or(self.op_id);
        let factor = 2_u32.saturating_pow(self.attempts.saturating_sub(1));
        let backoff = BACKOFF_INITIAL.saturating_mul(factor).min(BACKOFF_MAX);
        self.backoff = error.retry_after().unwrap_or_default().max(backoff);
        self
    }
}

/// Returns whether `error` is a congestion signal: the cluster is overloaded, the deadline passed,
/// or the outcome is unknown.
pub(super) fn is_congestion(error: &Error) -> bool {
    let reasons = [reason::OVERLOADED, reason::DEADLINE_EXCEEDED];
    error.effect() == Effect::Unknown || reasons.contains(&error.reason())
}

/// Returns the time until the record expires, according to the local clock, or `None` if it has no
/// expiry time.
pub(super) fn remaining_ttl(record: &Record) -> Option<Duration> {
    let at = Duration::from_millis(record.expires_at_ms?);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    Some(at.saturating_sub(now.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use meridian_client::proto::kv::v1 as wire;

    use super::*;

    fn pending_write() -> PendingWrite {
        let record = Record::new(Bytes::from_static(b"k"), Bytes::new()).unwrap();
        PendingWrite::new(1, record, Intent::Blind)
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
    fn unknown_outcome_is_retried_with_the_same_op_id() {
        let unknown = error("OUTCOME_UNKNOWN", wire::Effect::Unknown);
        assert!(pending_write().can_retry(&unknown));
        let retry = pending_write().into_retry(&unknown);
        assert_eq!(retry.op_id, unknown.op_id());
        assert!(retry.op_id.is_some() && retry.backoff >= BACKOFF_INITIAL);
        let overloaded = error("OVERLOADED", wire::Effect::None);
        assert!(pending_write().can_retry(&overloaded));
    }

    #[test]
    fn outage_timer_expires_and_restarts_after_recovery() {
        let (mut outage, started_at) = (OutageTimer::default(), Instant::now());
        let transient = Error::from(wire::Error {
            retryable: true,
            ..wire::Error::default()
        });
        assert!(!outage.can_keep_waiting(&error("NOT_HOME_ZONE", wire::Effect::None), started_at));
        assert!(outage.can_keep_waiting(&transient, started_at));
        assert!(outage.can_keep_waiting(&transient, started_at + Duration::from_secs(40)));
        outage.on_stored(&pending_write());
        assert!(!outage.can_keep_waiting(&transient, started_at + OUTAGE_MAX));
        outage.on_stored(&PendingWrite {
            attempts: 40,
            ..pending_write()
        });
        assert!(outage.can_keep_waiting(&transient, started_at + OUTAGE_MAX));
    }

    #[test]
    fn rejected_write_and_write_without_attempts_left_are_not_retried() {
        let rejected = error("NO_QUORUM", wire::Effect::None);
        assert!(!pending_write().can_retry(&rejected));
        let mut exhausted = pending_write();
        exhausted.attempts = ATTEMPTS_MAX;
        let unknown = error("OUTCOME_UNKNOWN", wire::Effect::Unknown);
        assert!(!exhausted.can_retry(&unknown));
    }
}
