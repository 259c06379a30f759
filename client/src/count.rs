//! Numbers that all zones add to.

use std::time::Duration;

use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::client::{Client, wrong_kind};
use crate::entry::{Entry, not_a_number, number_of};
use crate::error::Error;
use crate::ids::OpId;
use crate::keys::bytes_of;
use crate::keyspace::Keyspace;
use crate::options::{Intent, ReadOptions, WriteOptions, millis};
use crate::results::Written;

/// An acknowledged add.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Added {
    /// The sum, as the zone that took the add knows it.
    pub sum: i64,
    /// Its acknowledgement.
    pub written: Written,
}

impl Client {
    /// Adds to a number; a key that holds nothing counts from 0, and has the time to live that the options name. What is added in all
    /// zones sums up. Setting or deleting the key ends what that has seen, and no more.
    ///
    /// It is never tried in another zone: there it would count again.
    pub fn add<K: AsRef<[u8]>>(
        &self,
        key: K,
        by: i64,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Added, Error>> + Send + use<'_, K> {
        let (key, options) = (bytes_of(key), options.clone());
        async move {
            check_plain(&options)?;
            let borne = self.bear(&options.session);
            let add = Operation::Add(wire::Add {
                expires_at_ms: 0,
                key: key.clone(),
                by,
                level: options.level.to_wire(),
                op_id: options.op_id.map(OpId::to_wire),
                ttl_ms: ttl_ms(options.ttl),
                session: borne.token.as_bytes().clone(),
                renews: false,
            });
            let Outcome::Write(write) = self.operate(add).await? else {
                return Err(wrong_kind());
            };
            let sum = write.number;
            let sum = sum.ok_or_else(|| {
                Error::bad_answer(
                    "invalid response from the node: the result of the add has no counter value",
                )
            })?;
            let written = Written::from_wire(key, write);
            self.brought(&borne, &written.session);
            Ok(Added { sum, written })
        }
    }

    /// Gives what a key holds another time to live; none: it stays. A key that holds nothing is refused with `KEY_NOT_FOUND`.
    pub fn expire<K: AsRef<[u8]>>(
        &self,
        key: K,
        ttl: Option<Duration>,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Written, Error>> + Send + use<'_, K> {
        let (key, options) = (bytes_of(key), options.clone());
        async move {
            check_plain(&options)?;
            let borne = self.bear(&options.session);
            let expire = Operation::Expire(wire::Expire {
                expires_at_ms: 0,
                key: key.clone(),
                ttl_ms: ttl_ms(ttl),
                level: options.level.to_wire(),
                op_id: options.op_id.map(OpId::to_wire),
                session: borne.token.as_bytes().clone(),
            });
            let Outcome::Write(write) = self.operate(expire).await? else {
                return Err(wrong_kind());
            };
            let written = Written::from_wire(key, write);
            self.brought(&borne, &written.session);
            Ok(written)
        }
    }

    /// Reads every version of a key, also where the keyspace shows the newest alone: those that have lost among them. A write with the
    /// context of this answer replaces them all.
    pub fn every_version<K: AsRef<[u8]>>(
        &self,
        key: K,
        options: &ReadOptions,
    ) -> impl Future<Output = Result<Entry, Error>> + Send + use<'_, K> {
        let (key, options) = (bytes_of(key), options.clone());
        async move { self.read(key, &options, true).await }
    }
}

impl Keyspace {
    /// Adds to a number, and returns the sum. What is added in all zones sums up ([`Client::add`]).
    ///
    /// ```no_run
    /// # async fn example(posts: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
    /// let likes = posts.add("likes/7", 1).await?;
    /// println!("{likes} people like this");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        let added = self.client().add(key, by, &WriteOptions::default());
        Ok(added.await?.sum)
    }

    /// Reads a number; 0 where the key holds nothing. Fails with `NOT_A_NUMBER` where it holds something else.
    pub async fn count(&self, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        let entry = self.get(key).await?;
        if !entry.found {
            return Ok(0);
        }
        let number = entry.value().and_then(number_of);
        number.ok_or_else(not_a_number)
    }
}

/// Refuses options that only puts and deletes know.
fn check_plain(options: &WriteOptions) -> Result<(), Error> {
    if options.intent == Intent::Blind && options.lease.is_none() {
        return Ok(());
    }
    Err(Error::invalid(
        "add and expire do not support write conditions or leases: leave the options `intent` and `lease` at their defaults",
    ))
}

fn ttl_ms(ttl: Option<Duration>) -> u64 {
    ttl.map_or(0, |ttl| millis(ttl).max(1))
}
