//! Counter operations, TTL changes, and reads that include the concurrent versions that
//! last-writer-wins normally hides.

use std::ops::RangeBounds;
use std::time::Duration;

use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::calls::client::{Client, wrong_result_type};
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::values::entry::{Entry, not_a_number, parse_counter};
use crate::values::error::Error;
use crate::values::options::{Intent, ReadOptions, WriteOptions, millis};
use crate::values::results::Written;
use crate::values::sum_bounds;
use crate::values::tokens_and_op_ids::OpId;

/// The result of [`Client::add`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Added {
    /// The value of the counter after the increment, as known in the zone that executed it.
    pub sum: i64,
    /// The acknowledgement of the write.
    pub written: Written,
}

impl Client {
    /// Adds `by` to a counter. An absent key starts at 0 and gets the TTL in `options`.
    ///
    /// Concurrent adds in different zones are summed and never conflict. A put or delete of the key
    /// replaces only the adds that it has seen.
    ///
    /// An add fails over to another zone only in a `sync` keyspace. In an `async` keyspace, the
    /// other zone would count a retry a second time.
    pub fn add<K: AsRef<[u8]>>(
        &self,
        key: K,
        by: i64,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Added, Error>> + Send + use<'_, K> {
        self.add_within(key, by, .., options)
    }

    /// Like [`Client::add`], but fails with `OUT_OF_BOUNDS`, without effect, unless the sum lies within `bounds`. The
    /// error's metadata `value` has the counter's current value.
    ///
    /// Concurrent calls never conflict. An `async` keyspace with several zones rejects any bound.
    pub fn add_within<K: AsRef<[u8]>, B: RangeBounds<i64>>(
        &self,
        key: K,
        by: i64,
        bounds: B,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Added, Error>> + Send + use<'_, K, B> {
        let (key, options) = (copy_bytes(key), options.clone());
        let bounds = sum_bounds::to_wire(None, &bounds);
        async move {
            check_supported_options(&options)?;
            let tokens = self.request_tokens(&options.session);
            let add = wire::Add {
                expires_at_ms: 0,
                key: key.clone(),
                by,
                level: options.level.to_wire(),
                op_id: options.op_id.map(OpId::to_wire),
                ttl_ms: ttl_ms(options.ttl),
                session: tokens.token.as_bytes().clone(),
                renews: false,
            };
            let add = if sum_bounds::is_unbounded(&bounds) {
                Operation::Add(add)
            } else {
                let write = Some(wire::bounded_write::Write::Add(add));
                Operation::BoundedWrite(wire::BoundedWrite {
                    write,
                    bounds: vec![bounds],
                })
            };
            let Outcome::Write(write) = self.operate(add).await? else {
                return Err(wrong_result_type());
            };
            let sum = write.number;
            let sum = sum.ok_or_else(|| {
                Error::bad_response(
                    "invalid response from the node: the result of the counter increment does not include the new value",
                )
            })?;
            let written = Written::from_wire(key, write);
            self.update_session(&tokens, &written.session);
            Ok(Added { sum, written })
        }
    }

    /// Sets the TTL of a key, or removes it if `ttl` is `None`. Fails with `KEY_NOT_FOUND` if the
    /// key is absent.
    pub fn expire<K: AsRef<[u8]>>(
        &self,
        key: K,
        ttl: Option<Duration>,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<Written, Error>> + Send + use<'_, K> {
        let (key, options) = (copy_bytes(key), options.clone());
        async move {
            check_supported_options(&options)?;
            let tokens = self.request_tokens(&options.session);
            let expire = Operation::Expire(wire::Expire {
                expires_at_ms: 0,
                key: key.clone(),
                ttl_ms: ttl_ms(ttl),
                level: options.level.to_wire(),
                op_id: options.op_id.map(OpId::to_wire),
                session: tokens.token.as_bytes().clone(),
            });
            let Outcome::Write(write) = self.operate(expire).await? else {
                return Err(wrong_result_type());
            };
            let written = Written::from_wire(key, write);
            self.update_session(&tokens, &written.session);
            Ok(written)
        }
    }

    /// Reads all versions of a key, including the older concurrent versions that a last-writer-wins
    /// keyspace hides.
    ///
    /// A write with the context of the result replaces all of them.
    pub fn every_version<K: AsRef<[u8]>>(
        &self,
        key: K,
        options: &ReadOptions,
    ) -> impl Future<Output = Result<Entry, Error>> + Send + use<'_, K> {
        let (key, options) = (copy_bytes(key), options.clone());
        async move { self.read(key, &options, true).await }
    }
}

impl Keyspace {
    /// Adds `by` to a counter and returns the new value. Adds in different zones are summed; see
    /// [`Client::add`].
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

    /// Adds `by` to a counter if the sum lies within `bounds`, and returns it; see [`Client::add_within`].
    ///
    /// ```no_run
    /// # async fn example(stock: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
    /// let left = stock.add_within("lamp", -1, 0..).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add_within(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        bounds: impl RangeBounds<i64>,
    ) -> Result<i64, Error> {
        let added = self
            .client()
            .add_within(key, by, bounds, &WriteOptions::default());
        Ok(added.await?.sum)
    }

    /// Reads a counter. Returns 0 if the key is absent, and fails with `NOT_A_NUMBER` if it does
    /// not hold a single integer.
    pub async fn count(&self, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        let entry = self.get(key).await?;
        if !entry.found {
            return Ok(0);
        }
        let number = entry.value().and_then(parse_counter);
        number.ok_or_else(not_a_number)
    }
}

/// Fails if `options` has a write condition (`intent`) or a lease, which counter increments and TTL
/// changes do not support.
fn check_supported_options(options: &WriteOptions) -> Result<(), Error> {
    if options.intent == Intent::Blind && options.lease.is_none() {
        return Ok(());
    }
    Err(Error::invalid(
        "`add` and `expire` cannot be conditional or attached to a lease: do not set a condition (option `intent`) or a lease (option \
         `lease`)",
    ))
}

fn ttl_ms(ttl: Option<Duration>) -> u64 {
    ttl.map_or(0, |ttl| millis(ttl).max(1))
}
