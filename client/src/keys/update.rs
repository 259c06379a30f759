//! Read-modify-write of one key, atomic within the zone that accepts the write.
//!
//! Although its write is conditional, an update fails over to another zone like a read or a plain
//! write (rule 17 in `docs/internals/invariants.md`). This is safe for three reasons:
//!
//! * No unread version is replaced. The write succeeds only if its causal context covers all
//!   versions of the key, and a context has the same meaning in every zone.
//! * No write is applied twice. All attempts carry the same op id and value. A zone that already
//!   has the write returns its receipt, and if two zones apply it independently, replication merges
//!   them into one version.
//! * The closure never runs on its own result. After an attempt without a response, a rejection
//!   ends the update with `OUTCOME_UNKNOWN`. Running `change` again could read the value that this
//!   attempt wrote and modify it a second time.
//!
//! As with any write to an `async` keyspace, unreplicated writes of the unavailable zone later
//! become siblings.

use std::time::Instant;

use tokio::time::sleep;

use crate::calls::client::Client;
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::keys::reservation::Reservation;
use crate::keys::update_change::Change;
use crate::reason;
use crate::retries::retry::backoff;
use crate::values::entry::Entry;
use crate::values::error::Error;
use crate::values::options::{Intent, ReadLevel, ReadOptions, WriteOptions};
use crate::values::results::Written;
use crate::values::tokens_and_op_ids::OpId;

impl Keyspace {
    /// Reads a key, passes it to `change`, and writes the result. Use it for keys that other
    /// clients may write concurrently.
    ///
    /// `change` receives all siblings, and its result replaces them. If another write reaches the
    /// zone first, the key is read again and `change` is called again, until the client's timeout.
    /// Because the closure can run several times, it must borrow or clone its captured values
    /// (`|_| &name`). A concurrent write in another zone becomes a sibling, which the next update
    /// receives.
    ///
    /// From the second attempt on, the clients that contend for the key take turns.
    ///
    /// Returns `None` if `change` returned [`Change::Keep`].
    ///
    /// With the read level [`ReadLevel::Eventual`], the first read is local, which saves a round trip in a
    /// `sync` keyspace. The write fails if that read was stale, and `Keep` is checked by another read.
    ///
    /// ```no_run
    /// # async fn example(carts: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
    /// use std::collections::BTreeSet;
    ///
    /// // Siblings are carts that were filled concurrently. Merge them by taking the union.
    /// carts.update("cart/7", |entry| {
    ///     let items = entry.values().flat_map(|cart| cart.split(|byte| *byte == b'\n'));
    ///     let mut items: BTreeSet<&[u8]> = items.collect();
    ///     items.insert(b"tea");
    ///     items.into_iter().collect::<Vec<_>>().join(&b'\n')
    /// }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update<C: Into<Change>>(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(&Entry) -> C,
    ) -> Result<Option<Written>, Error> {
        self.update_with_op_id(key, None, change).await
    }

    /// Like [`Keyspace::update`], but retries the update whose [`Error::op_id`] is `op_id`, so that it takes effect once.
    ///
    /// If it has already taken effect, this fails with `ALREADY_APPLIED`, without calling `change`.
    pub async fn update_with_op_id<C: Into<Change>>(
        &self,
        key: impl AsRef<[u8]>,
        op_id: Option<OpId>,
        change: impl FnMut(&Entry) -> C,
    ) -> Result<Option<Written>, Error> {
        let updated = self.update_once(copy_bytes(key), op_id, change).await;
        updated.map_err(|error| error.for_retry_of(op_id))
    }

    async fn update_once<C: Into<Change>>(
        &self,
        key: bytes::Bytes,
        given: Option<OpId>,
        mut change: impl FnMut(&Entry) -> C,
    ) -> Result<Option<Written>, Error> {
        let mut op_id = given;
        let client = self.client().waiting_for_rate_limit();
        let deadline = Instant::now() + client.timeout();
        let mut read = self.read_options().clone();
        let (mut round, mut newer, mut has_lost) = (0, None, false);
        loop {
            round += 1;
            let found = match newer.take() {
                Some(entry) => Ok((entry, None)),
                None if has_lost => Box::pin(client.entry_in_turn(&key, &read, &mut op_id)).await,
                None => client.entry(&key, &read).await.map(|entry| (entry, None)),
            };
            // The lookup follows the read. If it finds nothing, the read has not seen the effect of the first call.
            if let Some(given) = given {
                Box::pin(client.check_unapplied(&key, given)).await?;
            }
            let (entry, turn) = found?;
            let decided = change(&entry).into();
            if matches!(decided, Change::Keep) && read.level == ReadLevel::Eventual {
                read.level = ReadLevel::Linearizable;
                newer = Box::pin(client.newer_entry(&entry, &read)).await?;
                if newer.is_some() {
                    continue;
                }
            }

            if let Some(turn) = turn.filter(|_| !matches!(decided, Change::Keep)) {
                turn.mark_used();
            }
            let error = match client.replace(&entry, decided, op_id).await {
                Err(error) if error.reason() == reason::VERSION_MISMATCH => error,
                result => return result,
            };
            let wait = backoff(round, rand::random());
            if Instant::now() + wait >= deadline + client.rate_limit_waited() {
                return Err(error);
            }
            sleep(wait).await;
            // Retry with a linearizable read, regardless of the keyspace's read level. A stale read
            // would cause the same version mismatch again.
            (read.level, has_lost) = (ReadLevel::Linearizable, true);
        }
    }
}

impl Client {
    /// Reads a contended key, if possible with a turn for the write `op_id`.
    async fn entry_in_turn(
        &self,
        key: &bytes::Bytes,
        read: &ReadOptions,
        op_id: &mut Option<OpId>,
    ) -> Result<(Entry, Option<Reservation>), Error> {
        let write = self.op_id_or_fresh(*op_id, key).await?;
        let Some((get, turn)) = self
            .reserve(key.clone(), false, write, &read.session)
            .await?
        else {
            return Ok((self.entry(key, read).await?, None));
        };
        *op_id = Some(write);
        Ok((Entry::from_wire(key.clone(), get), Some(turn)))
    }

    /// Fails with `ALREADY_APPLIED` if the write `op_id` of `key` has taken effect.
    ///
    /// A shard looks an op id up before it evaluates a condition, so a write whose condition cannot hold succeeds only as
    /// a repeat.
    async fn check_unapplied(&self, key: &bytes::Bytes, op_id: OpId) -> Result<(), Error> {
        let options = WriteOptions {
            intent: Intent::IfValue(rand::random::<[u8; 32]>().to_vec().into()),
            op_id: Some(op_id),
            ..WriteOptions::default()
        };
        match self
            .write(
                key.clone(),
                None,
                &options,
                Some(self.inner().widest_scope()),
            )
            .await
        {
            Ok(_) => Err(Error::already_applied(op_id)),
            Err(error) if error.reason() == reason::VERSION_MISMATCH => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads the key of `seen` again, and returns its entry if that has changed.
    async fn newer_entry(&self, seen: &Entry, read: &ReadOptions) -> Result<Option<Entry>, Error> {
        match self.entry(&seen.key, read).await {
            Ok(entry) => Ok(Some(entry).filter(|entry| entry.context != seen.context)),
            // A mirror has no linearizable reads.
            Err(error)
                if [reason::LEVEL_UNSUPPORTED, reason::NOT_HOME_ZONE].contains(&error.reason()) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn replace(
        &self,
        read: &Entry,
        change: Change,
        op_id: Option<OpId>,
    ) -> Result<Option<Written>, Error> {
        let mut options = WriteOptions {
            intent: Intent::IfContext(read.context.clone()),
            op_id,
            ..WriteOptions::default()
        };
        let scope = Some(self.inner().widest_scope());
        let value = match change {
            Change::Keep => return Ok(None),
            Change::Put(value) | Change::PutKeepingTtl(value) => {
                return Box::pin(self.put_with_expiry_of(read, value, false, &options, scope))
                    .await
                    .map(Some);
            }
            Change::PutWithoutTtl(value) => Some(value),
            Change::PutFor(value, ttl) => {
                options.ttl = Some(ttl);
                Some(value)
            }
            Change::Delete => None,
        };
        let written = self.write(read.key.clone(), value, &options, scope);
        written.await.map(Some)
    }
}
