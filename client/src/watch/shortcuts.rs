//! The methods of [`Keyspace`] that watch keys with default options.

use super::streams::{Changes, Follow};
use super::{Followed, WatchQuery, follow};
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::values::options::{ReadLevel, ReadOptions, ScanQuery};

impl Keyspace {
    /// Returns a stream of all future changes to keys that start with `prefix`.
    ///
    /// The stream resumes automatically after node failures, broken connections and outages of the
    /// client's zone.
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Changes {
        self.client()
            .watch(WatchQuery::prefix(copy_bytes(prefix)))
            .events()
    }

    /// Returns a stream of all current entries whose keys start with `prefix`, followed by all
    /// later changes, without a gap.
    ///
    /// Each change has the key's resulting value, so a local copy ends with the contents of the keyspace. A key in conflict
    /// arrives as an [`Entry`](Followed::Entry) with all its versions.
    ///
    /// ```no_run
    /// # async fn example(shop: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
    /// use std::collections::BTreeMap;
    /// use meridian_client::Followed;
    ///
    /// let mut prices = BTreeMap::new();
    /// let mut items = shop.follow("price/");
    /// while let Some(next) = items.next().await {
    ///     match next? {
    ///         Followed::Entry(entry) => { prices.insert(entry.key.clone(), entry.value().cloned()); }
    ///         Followed::Change(change) => { prices.insert(change.key, change.value); }
    ///         Followed::Reset => prices.clear(),
    ///         _ => println!("{} prices", prices.len()),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn follow(&self, prefix: impl AsRef<[u8]>) -> Follow {
        follow(
            self.client().clone(),
            self.follow_query(prefix),
            Followed::without_state,
        )
    }

    /// Like [`Keyspace::follow`], but delivers every change as a [`Followed::State`], which has all versions of the key with
    /// their TTLs, fields and members.
    pub fn follow_states(&self, prefix: impl AsRef<[u8]>) -> Follow {
        follow(
            self.client().clone(),
            self.follow_query(prefix),
            std::convert::identity,
        )
    }

    fn follow_query(&self, prefix: impl AsRef<[u8]>) -> ScanQuery {
        let read = ReadOptions {
            level: ReadLevel::Linearizable,
            ..self.read.clone()
        };
        ScanQuery {
            prefix: copy_bytes(prefix),
            read,
            ..ScanQuery::default()
        }
    }
}
