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
    /// The settings that must wait until the keyspace is published, because an upgrade is not finished.
    pub(super) deferred_settings: std::collections::BTreeMap<String, String>,
}

impl HiddenKeyspace {
    pub(super) fn new(name: &str, created: wire::RestoreBeginResponse) -> Self {
        let policy = created.policy.unwrap_or_default();
        let conflicts = ConflictMode::of(&policy);
        Self {
            name: name.to_owned(),
            id: created.keyspace,
            shards: created.shards,
            policy,
            conflicts,
            deferred_settings: created.deferred_settings,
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
