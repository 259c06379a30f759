//! Determines the named settings of a restored keyspace, and keeps a strict one in its zones.

use std::collections::BTreeMap;

use meridian_backup::{KeyspaceManifest, STRICT_ZONES};
use meridian_client::proto::admin::v1 as wire;

use crate::exit::Failure;

/// The settings with which a hidden keyspace is created.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestoredSettings {
    /// Those of the command line.
    pub(crate) requested: BTreeMap<String, String>,
    /// Those of the backup, and of the empty keyspace that it replaces. The cluster decides which of them it keeps.
    pub(crate) backed_up: BTreeMap<String, String>,
}

impl RestoredSettings {
    /// Returns the settings for a restore of `from` to `zones`, in place of the keyspace `replaced`. Fails if that would
    /// take strict data to a new zone, and `requested` does not confirm it.
    pub(in crate::backup) fn resolve(
        from: &KeyspaceManifest,
        replaced: Option<&wire::Keyspace>,
        requested: BTreeMap<String, String>,
        zones: &[String],
    ) -> Result<Self, Failure> {
        let original: wire::Policy = from.settings.clone().into();
        let of_backup = from.has_strict_zones().then_some(&original);
        let of_replaced = replaced
            .filter(|keyspace| keyspace.strict_zones)
            .and_then(|keyspace| keyspace.policy.as_ref());
        let is_excluded = |zone: &&String| {
            of_backup
                .iter()
                .chain(&of_replaced)
                .any(|policy| !policy.zones.contains(zone))
        };

        let added: Vec<&str> = zones
            .iter()
            .filter(is_excluded)
            .map(String::as_str)
            .collect();
        if !added.is_empty() && !requested.contains_key(STRICT_ZONES) {
            return Err(Failure::usage(format!(
                "nothing was restored because keyspace {} has strict zones, which do not include {}; choose others with --zones, or \
                 allow these with `kv restore --strict-zones on`",
                from.name,
                added.join(", ")
            )));
        }

        let mut backed_up = from.named_settings.clone();
        backed_up.extend(
            replaced
                .iter()
                .flat_map(|keyspace| keyspace.settings.clone()),
        );
        Ok(Self {
            requested,
            backed_up,
        })
    }
}
