//! Waits until the mirrors of `snapshot` keyspaces have the writes that were acknowledged before
//! `kv lag --wait` started. A mirror has no backlog: it has those writes once it serves a snapshot
//! that was taken later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error};
use tokio::task::JoinSet;

use crate::human_format;

/// The progress of the mirrors during one wait.
#[derive(Default)]
pub(super) struct MirrorWait {
    complete: BTreeSet<String>,
    /// The keyspaces whose mirrors the last poll did not find complete, each with the reason.
    pending: BTreeMap<String, String>,
    /// The requests for new snapshots, which are cancelled when the wait ends.
    snapshots: JoinSet<()>,
}

impl MirrorWait {
    /// Checks the mirrors of `keyspaces`, and describes those that may be missing earlier writes.
    /// `waited` is the time since the wait started.
    pub(super) async fn poll(
        &mut self,
        admin: &Admin,
        keyspaces: &BTreeSet<String>,
        waited: Duration,
    ) -> Vec<String> {
        let remaining = keyspaces - &self.complete;
        let checks = remaining.iter().map(|keyspace| async move {
            match fetch(admin, keyspace, false).await {
                Ok(mirrors) => describe_behind(keyspace, &mirrors, waited),
                Err(error) => Some(format!(
                    "the mirrors of keyspace {keyspace} could not be checked ({})",
                    human_format::error(&error)
                )),
            }
        });
        let problems = join_all(checks).await;

        let earlier = std::mem::take(&mut self.pending);
        for (keyspace, problem) in remaining.into_iter().zip(problems) {
            let Some(problem) = problem else {
                self.complete.insert(keyspace);
                continue;
            };
            if !earlier.contains_key(&keyspace) {
                self.request_snapshot(admin, &keyspace);
            }
            self.pending.insert(keyspace, problem);
        }
        self.pending.values().cloned().collect()
    }

    /// Requests a snapshot, so that the wait need not last a snapshot interval.
    ///
    /// The result does not matter, because `poll` checks the mirrors. A caller without admin
    /// permission is denied, and then waits for the next periodic snapshot.
    fn request_snapshot(&mut self, admin: &Admin, keyspace: &str) {
        let (admin, keyspace) = (admin.clone(), keyspace.to_owned());
        self.snapshots
            .spawn(async move { drop(fetch(&admin, &keyspace, true).await) });
    }
}

/// Names the zones whose snapshot is not younger than `waited`, if there are any.
fn describe_behind(
    keyspace: &str,
    mirrors: &wire::MirrorResponse,
    waited: Duration,
) -> Option<String> {
    let is_behind = |zone: &&wire::ZoneMirror| {
        zone.generation == 0 || Duration::from_millis(zone.age_ms) >= waited
    };
    let zones: Vec<&str> = mirrors
        .zones
        .iter()
        .filter(is_behind)
        .map(|zone| zone.zone.as_str())
        .collect();
    (!zones.is_empty()).then(|| {
        format!(
            "the mirror of keyspace {keyspace} has no new snapshot in zone {} (see kv mirror status {keyspace})",
            zones.join(" and ")
        )
    })
}

async fn fetch(admin: &Admin, keyspace: &str, now: bool) -> Result<wire::MirrorResponse, Error> {
    let response = admin.any_node(|node| {
        let keyspace = keyspace.to_owned();
        async move { node.mirror(wire::MirrorRequest { keyspace, now }).await }
    });
    Box::pin(response).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_is_behind_until_it_serves_a_snapshot_taken_after_the_start() {
        let behind = |generation, age_ms| {
            let mirrors = wire::MirrorResponse {
                zones: vec![wire::ZoneMirror {
                    zone: "b".to_owned(),
                    generation,
                    age_ms,
                    ..wire::ZoneMirror::default()
                }],
                ..wire::MirrorResponse::default()
            };
            describe_behind("k", &mirrors, Duration::from_millis(500))
        };

        assert_eq!(behind(3, 499), None);
        assert!(behind(3, 500).is_some_and(|line| line.contains("in zone b")));
        assert!(behind(0, 0).is_some());
    }
}
