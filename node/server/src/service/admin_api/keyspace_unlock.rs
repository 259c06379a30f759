//! The `KeyspaceUnlock` RPC, which lets a zone grant locks again after a disk loss.
//!
//! A zone that has lost its disks no longer knows who holds its locks, so it stops granting them.
//! With this RPC, the operator confirms that no client still holds one.

use meridian_causal::ZoneId;
use meridian_core::api::request::{AlterAction, KeyspaceAlter, Request, Response};
use meridian_core::catalog::Catalog;
use meridian_proto::admin::v1 as pb;

use super::AdminCtx;
use crate::api_error::ApiError;
use crate::core_client::control_call;
use crate::service::AdminService;

impl AdminService {
    /// Resumes granting locks in a keyspace after a disk loss has suspended them, and returns the
    /// names of the affected zones.
    pub(super) async fn unlock_keyspace(
        &self,
        request: pb::KeyspaceUnlockRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<Vec<String>, ApiError> {
        let zone = optional_zone_id(&self.calls.cluster.catalog(), &request.zone)?;
        let alter = KeyspaceAlter {
            name: request.name.clone(),
            request: AlterAction::FreeLeases { zone },
            local_zone: self.calls.cluster.local.zone,
        };
        let call = control_call(Request::from(alter), authorized);
        let result = self.calls.call(call, timeout).await;
        let Response::LeasesFreed(freed) = result.map_err(ApiError::from_core)? else {
            return Err(ApiError::unexpected_response());
        };
        // Wait for this node's catalog, so that the next lock request to this node succeeds.
        let is_applied = |catalog: &Catalog| {
            let keyspace = catalog.keyspace_named(&request.name);
            let blocked = keyspace.map(|found| catalog.zones_in_lease_grace(found.id));
            blocked.is_none_or(|blocked| freed.iter().all(|zone| !blocked.contains(zone)))
        };
        let catalog = self.await_catalog(timeout, is_applied).await?;
        Ok(freed_zone_names(&catalog, &request.name, &freed))
    }
}

fn optional_zone_id(catalog: &Catalog, name: &str) -> Result<Option<ZoneId>, ApiError> {
    if name.is_empty() {
        return Ok(None);
    }
    let found = catalog
        .zones
        .iter()
        .find(|(_, zone_name)| *zone_name == name);
    let found = found.ok_or_else(|| ApiError::zone_not_found(name))?;
    Ok(Some(*found.0))
}

/// Returns the names of the `freed` zones, which grant locks again. `ZoneId::GLOBAL` stands for all
/// zones that store the keyspace.
fn freed_zone_names(catalog: &Catalog, keyspace: &str, freed: &[ZoneId]) -> Vec<String> {
    let keyspace = catalog.keyspace_named(keyspace);
    let all = keyspace.map_or(&[][..], |keyspace| &keyspace.policy.zones);
    let zones = if freed.contains(&ZoneId::GLOBAL) {
        all
    } else {
        freed
    };
    let names = zones.iter().filter_map(|zone| catalog.zones.get(zone));
    names.cloned().collect()
}
