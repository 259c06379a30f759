//! For the node's other door: what it asks beside single operations.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::ids::ShardId;
use meridian_proto::kv::v1 as kv;

use super::CallContext;
use super::scan::Caller;
use super::serving::Form;
use super::transact::validation;
use super::{KvService, Single};
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::limits::ANSWER_BYTES_UNSAID;

impl Single {
    /// The key, if it is about one.
    pub(crate) const fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Get(kv::Get { key, .. })
            | Self::Metadata(kv::Get { key, .. })
            | Self::Put(kv::Put { key, .. })
            | Self::Delete(kv::Delete { key, .. })
            | Self::Add(kv::Add { key, .. })
            | Self::ChangeFields(kv::ChangeFields { key, .. })
            | Self::Expire(kv::Expire { key, .. }) => Some(key),
            Self::Transact(_) | Self::Validate(_) | Self::Unknown => None,
        }
    }

    pub(crate) const fn writes(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::Metadata(_) | Self::Validate(_))
    }

    /// The same operation, to be done once however often it is asked for.
    pub(crate) fn named(&self, op_id: Option<kv::OpId>) -> Self {
        let mut named = self.clone();
        match &mut named {
            Self::Put(put) => put.op_id = op_id,
            Self::Delete(delete) => delete.op_id = op_id,
            Self::Add(add) => add.op_id = op_id,
            Self::Expire(expire) => expire.op_id = op_id,
            Self::ChangeFields(change) => change.op_id = op_id,
            Self::Transact(transact) => transact.op_id = op_id,
            Self::Get(_) | Self::Metadata(_) | Self::Validate(_) | Self::Unknown => {}
        }
        named
    }

    /// The same operation without its value: where it was done, it is known by its op id alone. Where nobody remembers that, it does
    /// nothing, as no key has the value that it expects.
    pub(crate) fn without_value(mut self) -> Self {
        if let Self::ChangeFields(change) = self {
            let (key, op_id) = (change.key, change.op_id);
            self = Self::Put(kv::Put {
                key,
                op_id,
                ..kv::Put::default()
            });
        }
        if let Self::Put(put) = &mut self {
            put.value = Vec::new().into();
            put.intent = kv::Intent::IfValue.into();
            put.expected = put
                .op_id
                .iter()
                .flat_map(|op_id| op_id.id.to_vec())
                .collect();
        }
        self
    }

    /// The same write, answered when so many zones hold it.
    pub(crate) fn at_level(&self, level: kv::WriteLevel) -> Self {
        let (mut at_level, level) = (self.clone(), Some(level));
        match &mut at_level {
            Self::Put(put) => put.level = level,
            Self::Delete(delete) => delete.level = level,
            Self::Add(add) => add.level = level,
            Self::Expire(expire) => expire.level = level,
            Self::ChangeFields(change) => change.level = level,
            Self::Get(_)
            | Self::Metadata(_)
            | Self::Transact(_)
            | Self::Validate(_)
            | Self::Unknown => {}
        }
        at_level
    }
}

impl KvService {
    /// Something of a keyspace, if there is one of that name.
    fn of_keyspace<T>(&self, name: &str, find: impl FnOnce(&Keyspace) -> T) -> Option<T> {
        self.calls.shared.catalog().keyspace_named(name).map(find)
    }

    /// Whether this zone has only a mirror of the keyspace.
    pub(crate) fn mirrors(&self, keyspace: &str) -> bool {
        let here = Some(self.calls.shared.zone);
        let is_away = |keyspace: &Keyspace| {
            keyspace.policy.mode == Mode::Snapshot && keyspace.policy.home != here
        };
        self.of_keyspace(keyspace, is_away).unwrap_or(false)
    }

    /// In how many zones the keyspace is.
    pub(crate) fn zones_of(&self, keyspace: &str) -> usize {
        let zones = self.of_keyspace(keyspace, |keyspace| keyspace.policy.zones.len());
        zones.unwrap_or(0)
    }

    /// Other zones that hold all that was written here, in every shard. Shards that do not answer leave none.
    pub(crate) async fn zones_without_lag(&self, keyspace: &str, timeout: Duration) -> usize {
        let found = self.of_keyspace(keyspace, |keyspace| (keyspace.id, keyspace.shards));
        let Some((id, shards)) = found else {
            return 0;
        };
        let asked = (0..shards).map(|shard| (id, ShardId(shard))).collect();
        let mut held_in = BTreeMap::new();
        for (_, lag) in self.calls.lag_of(asked, timeout).await {
            *held_in.entry(lag.to).or_insert(0) += u16::from(lag.entries == 0);
        }
        held_in.values().filter(|held| **held == shards).count()
    }

    /// One page of keys; or of what stands in a folder whose name has so many bytes.
    pub(crate) async fn keys_page(
        &self,
        keyspace: &str,
        scan: kv::Scan,
        within: Option<usize>,
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<kv::ScanResponse, Failure> {
        self.admit()?;
        let caller = Caller {
            within,
            form: Form::Unary,
            forward: false,
            limit: ANSWER_BYTES_UNSAID,
        };
        let page = self.scan_page(keyspace, rights, scan, timeout, caller);
        page.await
    }

    /// Whether comparisons of any shards hold, each shard's at one time after this was asked.
    pub(crate) async fn holds(
        &self,
        keyspace: &str,
        compare: Vec<kv::Compare>,
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<bool, Failure> {
        self.admit()?;
        let catalog = self.calls.shared.catalog();
        let scope = Scope::find(
            &catalog,
            keyspace,
            self.calls.shared.zone,
            self.calls.shared.clock.times(),
        )?
        .by(rights);
        let parts = scope.validate(kv::Validate { compare })?.into_iter();
        let asks = parts.map(|part| validation(&scope, part));
        let asks = asks.collect::<Result<_, _>>()?;
        self.all_hold(asks, timeout).await
    }
}
