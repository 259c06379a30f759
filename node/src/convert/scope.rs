//! The context in which an operation is validated and authorized: its keyspace and its caller. The
//! result is a [`Prepared`] request for a core.

use bytes::Bytes;
use meridian_causal::{CausalContext, Incarnation, OpId, TokenKey, TokenScope, ZoneId, token};
use meridian_core::api::request::{ReadLevel, Request};
use meridian_core::catalog::users::Right;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::ShardId;
use meridian_core::limits::CONTEXT_SIZE_BYTES_MAX;

use super::failure::Failure;
use crate::access::{Rights, Verdict, What};
use crate::clock::Times;

/// The context of one operation: its keyspace, which its tokens are bound to, and the zone, time
/// and permissions of the request.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) keyspace: &'a Keyspace,
    /// The zone that received the request.
    pub(crate) zone: ZoneId,
    /// The clock readings at the time when the request arrived.
    pub(crate) times: Times,
    /// The caller's permissions.
    pub(crate) rights: &'a Rights,
}

/// A validated and authorized operation, with the data that is needed to build its response.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) shard: ShardId,
    pub(crate) request: Request,
    pub(crate) key: Bytes,
    pub(crate) session: Bytes,
    pub(crate) level: ReadLevel,
    /// Whether the read returns all versions, regardless of the keyspace's conflict policy.
    pub(crate) every_version: bool,
    /// The op id of a write.
    pub(crate) op_id: Option<OpId>,
    /// The keys of a transaction's actions.
    pub(crate) action_keys: Option<Box<ActionKeys>>,
    /// Proof that the caller is allowed to perform the operation.
    pub(crate) verdict: Verdict,
}

/// The keys in a transaction's two action lists, which are needed to build its response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ActionKeys {
    pub(super) then: Vec<Bytes>,
    pub(super) otherwise: Vec<Bytes>,
}

impl<'a> Scope<'a> {
    /// Sets the caller's permissions. A scope without permissions denies every operation, and can
    /// only build responses.
    #[must_use]
    pub(crate) const fn by(self, rights: &'a Rights) -> Self {
        Self { rights, ..self }
    }

    pub(super) fn may(&self, right: Right, key: &[u8]) -> Result<Verdict, Failure> {
        self.rights.judge(right, What::Key(self.keyspace, key))
    }

    /// Returns the scope for the keyspace `name` in `catalog`. An empty name selects `default`.
    pub(crate) fn find(
        catalog: &'a Catalog,
        name: &str,
        zone: ZoneId,
        times: impl Into<Times>,
    ) -> Result<Self, Failure> {
        if catalog.revision == 0 {
            return Err(Failure::from_core(meridian_core::Error::NotAdmitted));
        }
        let name = if name.is_empty() { "default" } else { name };
        let keyspace = catalog
            .keyspace_named(name)
            .ok_or_else(|| Failure::keyspace_not_found(name))?;
        Ok(Self {
            catalog,
            keyspace,
            zone,
            times: times.into(),
            rights: Rights::nothing(),
        })
    }

    /// Returns the current incarnation of the group that serves `shard` in this zone. The
    /// incarnation identifies the group's log.
    pub(crate) fn log_of(&self, shard: ShardId) -> Incarnation {
        let group = self.catalog.serving(self.keyspace.id, shard, self.zone);
        group.map_or(Incarnation::from_raw(0), |group| group.incarnation)
    }

    /// Verifies and decodes a context token that a client sent for `key`. An empty token is the
    /// empty context.
    pub(crate) fn open(&self, key: &[u8], context: &[u8]) -> Result<CausalContext, Failure> {
        if context.is_empty() {
            return Ok(CausalContext::new());
        }
        if context.len() > CONTEXT_SIZE_BYTES_MAX {
            return Err(Failure::too_large(
                "BAD_TOKEN",
                "context",
                context.len(),
                CONTEXT_SIZE_BYTES_MAX,
            ));
        }
        token::open(&self.token_key(), self.token_scope(), key, context).map_err(Failure::bad_token)
    }

    pub(crate) fn token_key(&self) -> TokenKey {
        TokenKey::new(self.catalog.token_key)
    }

    pub(crate) const fn token_scope(&self) -> TokenScope {
        TokenScope {
            cluster: self.catalog.cluster_id,
            keyspace: self.keyspace.lineage.0,
        }
    }
}

impl Scope<'_> {
    pub(crate) fn zone_name(&self, zone: meridian_causal::ZoneId) -> String {
        self.catalog
            .zones
            .get(&zone)
            .cloned()
            .unwrap_or_else(|| zone.to_string())
    }
}
