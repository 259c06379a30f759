//! A keyspace between `RestoreBegin` and `RestoreEnd`, which receives data but serves no clients.

use meridian_client::proto::admin::v1 as wire;

use super::version_filter::ConflictMode;

/// A keyspace that is hidden from clients until it is published.
pub(crate) struct HiddenKeyspace {
    /// The name under which it will be published.
    pub(crate) name: String,
    pub(crate) id: u64,
    pub(crate) shards: u32,
    /// The policy with which the cluster created it.
    pub(crate) policy: wire::Policy,
    pub(super) conflicts: ConflictMode,
    /// The change to the policy that must wait until the keyspace is published, if any. It enables
    /// last-writer-wins, which earlier releases cannot do during a restore.
    pub(super) deferred_policy: Option<wire::Policy>,
    /// The settings that must wait for the same, because an upgrade is not finished.
    pub(super) deferred_settings: std::collections::BTreeMap<String, String>,
}

impl HiddenKeyspace {
    pub(super) fn new(
        name: &str,
        requested: &wire::Policy,
        created: wire::RestoreBeginResponse,
    ) -> Self {
        let policy = created.policy.unwrap_or_default();
        let conflicts = ConflictMode::from_policies(requested, &policy);
        Self {
            name: name.to_owned(),
            id: created.keyspace,
            shards: created.shards,
            policy,
            conflicts,
            deferred_settings: created.deferred_settings,
            deferred_policy: (conflicts == ConflictMode::NewestDeferred).then(|| wire::Policy {
                conflicts: requested.conflicts.clone(),
                keep_losers_ms: requested.keep_losers_ms,
                ..wire::Policy::default()
            }),
        }
    }

    /// Returns the zones that must each be sent all versions. The first is the one in which a client
    /// in the zone `nearest` would write.
    pub(crate) fn receiving_zones(&self, nearest: &str) -> Vec<String> {
        let first = crate::backup::cluster::preferred_zone(&self.policy, nearest);

        // Only `async` keyspaces have a separate writable group in each zone. In the other modes, one
        // group receives all versions, whichever zone they are sent to.
        let others = self.policy.zones.iter();
        let others = others.filter(|other| self.policy.mode == "async" && **other != first);
        std::iter::once(&first).chain(others).cloned().collect()
    }
}
