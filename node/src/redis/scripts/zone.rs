//! Scripts in the store: what one node of the zone knows all know, also after they were started anew.
//!
//! They are values under keys of their own, which `SCAN` and its like pass over. Whoever else writes there changes nothing: a text counts if
//! it has the name under which it is found.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::text::{Script, name_of};
use crate::access::Rights;
use crate::redis::Redis;
use crate::redis::asking::Asker;
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::service::{Single, Worded};

/// What keys of scripts begin with.
pub(in crate::redis) const PREFIX: &[u8] = b"\0redis script ";

/// How long a script is kept that nobody uses.
const KEPT_FOR: Duration = Duration::from_hours(30 * 24);

/// Whether a key is none of the clients'.
pub(in crate::redis) fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(PREFIX)
}

fn key_of(name: &str) -> Bytes {
    [PREFIX, name.as_bytes()].concat().into()
}

impl Redis {
    /// For scripts, in this node's own right: in the first database that the zone may write.
    fn keeper(&self) -> Option<Asker<'_>> {
        let service = &self.service;
        let mut databases = self.databases.iter();
        let keyspace = databases.find(|name| service.zones_of(name) > 0 && !service.mirrors(name));
        let rights = Arc::new(Rights::all().clone());
        keyspace.map(|keyspace| Asker::new(service, keyspace, (rights, self.patience)))
    }

    /// Without a keyspace that can be written, a script is known to this node alone.
    pub(super) async fn tell_script(&self, script: &Script) -> Result<(), Reply> {
        let Some(keeper) = self.keeper() else {
            return Ok(());
        };
        let put = kv::Put {
            key: key_of(&script.name),
            value: script.text.clone(),
            intent: kv::Intent::Overwrite.into(),
            ttl_ms: u64::try_from(KEPT_FOR.as_millis()).unwrap_or(u64::MAX),
            ..kv::Put::default()
        };
        let told = keeper.ask_one(Single::Put(put)).await;
        told.map(|_| ()).map_err(|error| refusals::of(&error))
    }

    /// Its text, if the zone has it.
    pub(super) async fn recall_script(&self, name: &str) -> Result<Option<Bytes>, Reply> {
        let Some(keeper) = self.keeper() else {
            return Ok(None);
        };
        let get = kv::Get {
            key: key_of(name),
            ..kv::Get::default()
        };
        match keeper.ask_one(Single::Get(get)).await {
            Ok(Worded::Get(get)) => {
                let texts = get.siblings.into_iter().map(|sibling| sibling.value);
                let mut texts = texts.filter(|text| name_of(text) == name);
                Ok(texts.next())
            }
            Ok(_) => Ok(None),
            Err(error) => Err(refusals::of(&error)),
        }
    }

    /// Deletes them all.
    pub(super) async fn forget_scripts(&self) -> Result<(), Reply> {
        match self.keeper() {
            Some(keeper) => keeper.delete_all(PREFIX, |_| true).await,
            None => Ok(()),
        }
    }
}
