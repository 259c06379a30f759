//! Puts that keep the expiry time of their key.
//!
//! A put replaces the TTL together with the value. The client therefore reads the expiry time, and writes it back on
//! condition that the key has not changed in between.

use std::time::Instant;

use tokio::time::sleep;

use crate::calls::client::Client;
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::reason;
use crate::retries::retry::backoff;
use crate::values::error::{Error, ErrorKind};
use crate::values::options::{Intent, ReadLevel, ReadOptions, WriteOptions};
use crate::values::results::Written;

impl Client {
    /// Stores a value that expires when the current one would have, like `SET KEEPTTL` in Redis.
    ///
    /// If the key is in conflict, the value expires with the longest-lived sibling, and an unconditional put replaces all
    /// siblings. The write is conditional, so it fails over to another zone only in a `sync` keyspace.
    pub async fn put_keeping_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        if options.ttl.is_some() || options.lease.is_some() {
            return Err(Error::invalid(
                "a put that keeps the TTL cannot also set a TTL or a lease",
            ));
        }
        let (key, value) = (copy_bytes(key), copy_bytes(value));
        let client = self.waiting_for_rate_limit();
        let (deadline, mut attempt) = (Instant::now() + self.timeout(), options.clone());
        let is_blind = matches!(options.intent, Intent::Blind | Intent::Overwrite);
        let mut round = 0;
        loop {
            round += 1;
            let read = client
                .entry(&key, &ReadOptions::level(ReadLevel::Linearizable))
                .await?;
            let applies_to_read = match &options.intent {
                Intent::Blind | Intent::Overwrite => true,
                Intent::IfValue(expected) if read.value() == Some(expected) => true,
                // With an op id, the other value may be the result of an earlier attempt, which only the node can tell.
                Intent::IfValue(_) if options.op_id.is_none() => {
                    let message = "the key does not have the expected value";
                    return Err(Error::new(
                        ErrorKind::ConditionNotMet,
                        reason::VERSION_MISMATCH,
                        message,
                    ));
                }
                Intent::IfValue(_)
                | Intent::Context(_)
                | Intent::IfContext(_)
                | Intent::IfAbsent => false,
            };
            attempt.intent = if applies_to_read {
                Intent::IfContext(read.context.clone())
            } else {
                options.intent.clone()
            };
            let wait = backoff(round, rand::random());
            match client
                .put_with_expiry_of(&read, value.clone(), is_blind, &attempt, None)
                .await
            {
                Err(error)
                    if applies_to_read
                        && error.reason() == reason::VERSION_MISMATCH
                        && Instant::now() + wait < deadline + client.rate_limit_waited() =>
                {
                    sleep(wait).await;
                }
                result => return result,
            }
        }
    }
}

impl Keyspace {
    /// Stores a value that expires when the current one would have; see [`Client::put_keeping_ttl`].
    pub async fn put_keeping_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        self.client()
            .put_keeping_ttl(key, value, &WriteOptions::default())
            .await
    }
}
