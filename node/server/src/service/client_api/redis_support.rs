//! Additional `KvService` and `ShardOp` methods for the Redis front end, which calls the service in
//! process: scans, checks of transaction conditions, replication status, and retries of writes.

use std::time::Duration;

use bytes::Bytes;
use meridian_core::api::request::{LocalRequest, Response};
use meridian_core::catalog::users::Permission;
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::error::Error;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::RESPONSE_MARGIN_MS;
use meridian_core::reads::merge_scan_pages::ScanOrder;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::dispatch::ResponseMode;
use super::scan::{PageOptions, PageRequest};
use super::transact::validation_call;
use crate::access::{Authorized, Permissions, ProtectedResource};
use crate::api_error::ApiError;
use crate::core_client::CoreCall;
use crate::limits::RESPONSE_BYTES_DEFAULT;
use crate::service::keyspace_lookup::find_scope;
use crate::service::{CallContext, KvService, ShardOp};
use crate::usage::RequestKind;

impl ShardOp {
    /// Returns the operation's key, or `None` if it does not operate on a single key.
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Client(operation) => operation.key(),
            Self::Metadata(get) => Some(&get.key),
            Self::Validate(_) | Self::Unknown => None,
        }
    }

    /// Returns whether the operation may change data.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Client(operation) => operation.is_write(),
            Self::Metadata(_) | Self::Validate(_) => false,
            Self::Unknown => true,
        }
    }

    /// Returns the number of fields or members that the operation names, or else 1.
    pub fn named_items(&self) -> usize {
        if let Self::Client(Operation::ChangeFields(change)) = self {
            change.fields.len()
        } else if let Self::Client(Operation::ChangeMembers(change)) = self {
            change.ops.iter().map(|op| op.members.len().max(1)).sum()
        } else {
            1
        }
    }

    /// Returns a copy of the operation with the given op id, so that it takes effect only once if
    /// it is retried. Reads are unchanged.
    pub fn with_op_id(&self, op_id: Option<kv::OpId>) -> Self {
        let mut op = self.clone();
        if let Self::Client(operation) = &mut op
            && let Some(own) = operation.op_id_mut()
        {
            *own = op_id;
        }
        op
    }

    /// Returns the operation without its value, for repeating a write that has already been
    /// applied.
    ///
    /// A shard that applied the write recognizes it by the op id alone. If the shard no longer
    /// remembers the op id, the operation has no effect, because it is conditional on a value that
    /// no key has.
    pub fn without_value(mut self) -> Self {
        if let Self::Client(
            Operation::ChangeFields(kv::ChangeFields { key, op_id, .. })
            | Operation::Delete(kv::Delete { key, op_id, .. })
            | Operation::ChangeMembers(kv::ChangeMembers { key, op_id, .. }),
        ) = self
        {
            self = Self::Client(Operation::Put(kv::Put {
                key,
                op_id,
                ..kv::Put::default()
            }));
        }
        if let Self::Client(Operation::Put(put)) = &mut self {
            put.value = Vec::new().into();
            put.context = Vec::new().into();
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
    pub fn with_level(&self, level: kv::WriteLevel) -> Self {
        let mut op = self.clone();
        if let Self::Client(operation) = &mut op {
            operation.set_write_level(Some(level));
        }
        op
    }
}

impl KvService {
    /// Applies `read` to the named keyspace. Returns `None` if the keyspace does not exist.
    fn with_keyspace<T>(&self, name: &str, read: impl FnOnce(&Keyspace) -> T) -> Option<T> {
        self.calls.cluster.catalog().keyspace_named(name).map(read)
    }

    /// Returns whether this zone has only a read-only mirror of the keyspace.
    pub fn is_mirrored(&self, keyspace: &str) -> bool {
        let here = Some(self.calls.cluster.local.zone);
        let is_mirror = |keyspace: &Keyspace| {
            keyspace.policy.mode == Mode::Snapshot && keyspace.policy.home != here
        };
        self.with_keyspace(keyspace, is_mirror).unwrap_or(false)
    }

    /// Returns whether the keyspace exists and is in `sync` mode.
    pub fn is_sync(&self, keyspace: &str) -> bool {
        self.with_keyspace(keyspace, |keyspace| keyspace.policy.mode) == Some(Mode::Sync)
    }

    /// Returns the id of the keyspace that currently has this name. An alter or a split may change it.
    pub fn keyspace_id(&self, keyspace: &str) -> Option<KeyspaceId> {
        self.with_keyspace(keyspace, |keyspace| keyspace.id)
    }

    /// Returns whether an alter or a split has paused the keyspace's writes, to switch to its successor.
    pub fn is_switching(&self, keyspace: &str) -> bool {
        let is_sealing = |keyspace: &Keyspace| {
            keyspace
                .alter
                .as_ref()
                .is_some_and(|alter| alter.sealing > 0)
        };
        self.with_keyspace(keyspace, is_sealing).unwrap_or(false)
    }

    /// Returns whether an alter or a split has switched the keyspace to its successor, and has not finished yet.
    pub fn has_just_switched(&self, keyspace: &str) -> bool {
        let catalog = self.calls.cluster.catalog();
        let mut replaced = catalog.keyspaces.values().filter(|old| old.moved);
        replaced.any(|old| {
            let serving = catalog.keyspace_named(keyspace);
            serving.is_some_and(|serving| serving.lineage == old.lineage)
        })
    }

    /// Returns whether `permissions` allow reading `key`. Unlike a request, this records no denial.
    pub fn may_read(&self, keyspace: &str, key: &[u8], permissions: &Permissions) -> bool {
        let is_granted = |keyspace: &Keyspace| {
            let resource = ProtectedResource::Key(keyspace, key);
            permissions.find_grant(Permission::Read, resource).is_some()
        };
        self.with_keyspace(keyspace, is_granted).unwrap_or(false)
    }

    /// Returns whether several zones write the keyspace, and its user has not chosen to let the last writer win.
    pub fn keeps_concurrent_writes(&self, keyspace: &str) -> bool {
        let catalog = self.calls.cluster.catalog();
        catalog.keyspace_named(keyspace).is_some_and(|keyspace| {
            keyspace.policy.has_concurrent_zones() && !catalog.conflict_policy(keyspace).is_lww()
        })
    }

    /// Returns the number of zones that store the keyspace, or 0 if it does not exist.
    pub fn zone_count(&self, keyspace: &str) -> usize {
        let zones = self.with_keyspace(keyspace, |keyspace| keyspace.policy.zones.len());
        zones.unwrap_or(0)
    }

    /// Waits until `zones` zones have all writes that this zone has acknowledged since the op id timestamp
    /// `since_ms`, or until the timeout. Returns the number of zones that have them.
    pub async fn await_zones(
        &self,
        keyspace: &str,
        zones: u16,
        since_ms: u64,
        timeout: Duration,
    ) -> Result<usize, Error> {
        let keyspace = self.keyspace_id(keyspace).ok_or(Error::KeyspaceNotFound)?;
        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace,
            shard: ShardId(0),
            request: LocalRequest::AwaitZones {
                keyspace,
                zones,
                since_ms,
            }
            .into(),
            // The response reveals nothing about keys.
            authorized: Authorized::internal(),
        };

        // The shards respond that long before their deadline.
        let timeout = timeout + Duration::from_millis(RESPONSE_MARGIN_MS);
        let response = self.calls.call_core(self.calls.next_core(), call, timeout);
        Ok(if let Response::ZonesHolding(zones) = response.await? {
            zones.len()
        } else {
            0
        })
    }

    /// Returns one page of a scan. If `dir_len` is set, keys are grouped like a directory listing,
    /// with `/` and `:` as separators, below a key prefix of that many bytes.
    pub async fn scan_keys(
        &self,
        keyspace: &str,
        scan: kv::Scan,
        dir_len: Option<usize>,
        context: CallContext<'_>,
    ) -> Result<kv::ScanResponse, ApiError> {
        self.read_page(
            keyspace,
            PageRequest::Scan(scan, ScanOrder::Ascending),
            dir_len,
            context,
        )
        .await
    }

    /// Returns one page of a query of a secondary index.
    pub async fn query_keys(
        &self,
        keyspace: &str,
        query: kv::Query,
        context: CallContext<'_>,
    ) -> Result<kv::ScanResponse, ApiError> {
        self.read_page(keyspace, PageRequest::Query(query), None, context)
            .await
    }

    async fn read_page(
        &self,
        keyspace: &str,
        request: PageRequest,
        dir_len: Option<usize>,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<kv::ScanResponse, ApiError> {
        self.admit()?;
        let options = PageOptions {
            dir_len,
            mode: ResponseMode::Unary,
            forward: false,
            size_limit: RESPONSE_BYTES_DEFAULT,
        };
        let page = self.scan_page(keyspace, permissions, request, timeout, options);
        page.await
    }

    /// Returns whether all conditions in `compare` hold, such as that a key is unchanged. Each shard
    /// evaluates its conditions at a single point in time after this call started.
    ///
    /// If one shard has all conditions of `at_one_instant`, they are evaluated instead.
    pub async fn comparisons_hold(
        &self,
        keyspace: &str,
        compare: &[kv::Compare],
        at_one_instant: Option<&[kv::Compare]>,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<bool, ApiError> {
        self.admit()?;
        let catalog = self.calls.cluster.catalog();
        let scope = find_scope(&self.calls, &catalog, keyspace)?.with_permissions(permissions);
        let split = |compare: &[kv::Compare]| {
            scope.split_validation(kv::Validate {
                compare: compare.to_vec(),
            })
        };
        let parts = match at_one_instant.map(split).transpose()? {
            Some(parts) if parts.len() == 1 => parts,
            Some(_) | None => split(compare)?,
        };

        let requests = parts.into_iter().map(|part| validation_call(&scope, part));
        let requests = requests.collect::<Result<_, _>>()?;
        self.validate_shards(requests, timeout).await
    }
}
