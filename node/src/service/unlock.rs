//! The `KeyspaceUnlock` RPC, for a zone that lost its lease records together with its disks. The
//! operator confirms that no client still holds a lock, and the zone resumes granting locks.

use meridian_causal::ZoneId;
use meridian_core::api::request::{AlterAsk, KeyspaceAlter, Request, Response};
use meridian_core::catalog::Catalog;
use meridian_proto::admin::v1 as pb;

use super::AdminService;
use super::admin::{By, control};
use crate::convert::Failure;

impl AdminService {
    /// Resumes granting locks in a keyspace, and returns the names of the affected zones.
    pub(super) async fn unlock(
        &self,
        asked: pb::KeyspaceUnlockRequest,
        (verdict, timeout): By,
    ) -> Result<Vec<String>, Failure> {
        let zone = zone_named(&self.calls.shared.catalog(), &asked.zone)?;
        let alter = KeyspaceAlter {
            name: asked.name.clone(),
            ask: AlterAsk::FreeLeases { zone },
            near: self.calls.shared.zone,
        };
        let ask = control(Request::KeyspaceAlter(Box::new(alter)), verdict);
        let answer = self.calls.ask_one(ask, timeout).await;
        let Response::LeasesFreed(freed) = answer.map_err(Failure::from_core)? else {
            return Err(Failure::unexpected_answer());
        };
        // Wait for this node's catalog, so that the next lock request to this node succeeds.
        let is_known = |catalog: &Catalog| {
            let keyspace = catalog.keyspace_named(&asked.name);
            let waiting = keyspace.map(|found| catalog.zones_without_leases(found.id));
            waiting.is_none_or(|waiting| freed.iter().all(|zone| !waiting.contains(zone)))
        };
        let catalog = self.await_catalog(timeout, is_known).await?;
        Ok(names(&catalog, &asked.name, &freed))
    }
}

fn zone_named(catalog: &Catalog, name: &str) -> Result<Option<ZoneId>, Failure> {
    if name.is_empty() {
        return Ok(None);
    }
    let found = catalog.zones.iter().find(|(_, known)| *known == name);
    let found = found.ok_or_else(|| Failure::zone_not_found(name))?;
    Ok(Some(*found.0))
}

/// Returns the names of the `freed` zones. A group that spans zones represents all zones that store
/// the keyspace.
fn names(catalog: &Catalog, keyspace: &str, freed: &[ZoneId]) -> Vec<String> {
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
