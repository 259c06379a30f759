//! A keyspace's replication settings, in the form stored in a manifest.

use az::SaturatingAs;
use meridian_proto::admin::v1::Policy;
use serde::{Deserialize, Serialize};

/// The replication policy of a keyspace. Settings that do not apply to its mode are empty or 0, and
/// are omitted from the manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    mode: String,
    zones: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    ack: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    on_zone_loss: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    home: String,
    #[serde(skip_serializing_if = "is_zero")]
    interval_ms: u64,
    #[serde(skip_serializing_if = "is_zero")]
    max_lag_ms: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    on_breach: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    read_level: String,
    #[serde(skip_serializing_if = "is_zero")]
    read_max_age_ms: u64,
    #[serde(skip_serializing_if = "is_zero")]
    read_zones: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    conflicts: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_losers_ms: Option<u64>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands over references"
)]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl From<Policy> for Settings {
    fn from(policy: Policy) -> Self {
        Self {
            mode: policy.mode,
            zones: policy.zones,
            ack: policy.ack,
            on_zone_loss: policy.on_zone_loss,
            home: policy.home,
            interval_ms: policy.interval_ms,
            max_lag_ms: policy.max_lag_ms,
            on_breach: policy.on_breach,
            read_level: policy.read_level,
            read_max_age_ms: policy.read_max_age_ms,
            read_zones: policy.read_zones.into(),
            conflicts: Some(policy.conflicts)
                .filter(|name| name != "siblings")
                .unwrap_or_default(),
            keep_losers_ms: policy.keep_losers_ms,
        }
    }
}

impl From<Settings> for Policy {
    fn from(settings: Settings) -> Self {
        Self {
            mode: settings.mode,
            zones: settings.zones,
            ack: settings.ack,
            on_zone_loss: settings.on_zone_loss,
            home: settings.home,
            interval_ms: settings.interval_ms,
            max_lag_ms: settings.max_lag_ms,
            on_breach: settings.on_breach,
            epoch: 0,
            read_level: settings.read_level,
            read_max_age_ms: settings.read_max_age_ms,
            read_zones: settings.read_zones.saturating_as::<u32>(),
            conflicts: settings.conflicts,
            keep_losers_ms: settings.keep_losers_ms,
            read_leases: String::new(),
            pops: String::new(),
            // The cluster into which the keyspace is restored chooses the witness.
            witness: String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_round_trips_except_for_its_epoch() {
        let policy = Policy {
            mode: "sync".to_owned(),
            zones: vec!["a".to_owned(), "b".to_owned()],
            ack: "all".to_owned(),
            read_zones: 2,
            epoch: 7,
            ..Policy::default()
        };
        let text = serde_json::to_string(&Settings::from(policy.clone())).unwrap();
        assert!(!text.contains("interval_ms"), "{text}");
        let read: Settings = serde_json::from_str(&text).unwrap();
        assert_eq!(Policy::from(read), Policy { epoch: 0, ..policy });
    }
}
