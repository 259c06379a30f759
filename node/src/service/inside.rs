//! Helpers for the Redis front end, which calls `KvService` in process and needs more than single
//! operations.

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
    /// Returns the operation's key, or `None` if it does not operate on a single key.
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

    /// Returns a copy of the operation with the given op id, so that it takes effect only once if
    /// it is retried. Reads are unchanged.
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

    /// Returns the operation without its value, for repeating a write that has already been
    /// applied.
    ///
    /// A shard that applied the write recognizes it by the op id alone. If the shard no longer
    /// remembers the op id, the operation has no effect, because it is conditional on a value that
    /// no key has.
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

    /// Returns a copy of the write that is acknowledged once it is stored in the number of zones
    /// that `level` requires.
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
    /// Applies `read` to the named keyspace. Returns `None` if the keyspace does not exist.
    fn of_keyspace<T>(&self, name: &str, find: impl FnOnce(&Keyspace) -> T) -> Option<T> {
        self.calls.shared.catalog().keyspace_named(name).map(find)
    }

    /// Returns whether this zone has only a read-only mirror of the keyspace.
    pub(crate) fn mirrors(&self, keyspace: &str) -> bool {
        let here = Some(self.calls.shared.zone);
        let is_away = |keyspace: &Keyspace| {
            keyspace.policy.mode == Mode::Snapshot && keyspace.policy.home != here
        };
        self.of_keyspace(keyspace, is_away).unwrap_or(false)
    }

    /// Returns the number of zones that store the keyspace, or 0 if it does not exist.
    pub(crate) fn zones_of(&self, keyspace: &str) -> usize {
        let zones = self.of_keyspace(keyspace, |keyspace| keyspace.policy.zones.len());
        zones.unwrap_or(0)
    }

    /// Returns the number of other zones that have received all of this zone's writes, in every
    /// shard. Returns 0 if any shard does not respond.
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

    /// Returns one page of a scan. If `dir_len` is set, the page lists the entries of a directory
    /// whose name is that many bytes long.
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

    /// Returns whether all comparisons hold. They may span any number of shards. Each shard
    /// evaluates its comparisons at a single point in time after this call started.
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
