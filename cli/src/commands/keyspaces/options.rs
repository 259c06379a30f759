//! Formats the options and the state of a keyspace for a table.

use meridian_client::proto::admin::v1 as wire;

use crate::human_format;

/// Formats the keyspace's replication policy, except for its mode, as the equivalent command-line
/// flags. If a policy change is in progress, appends its progress.
pub(super) fn format_options(keyspace: &wire::Keyspace) -> String {
    let policy = keyspace.policy.clone().unwrap_or_default();
    let duration = human_format::duration;
    let read_level =
        Some(human_format::read_level(&policy)).filter(|level| level != "linearizable");
    let conflicts = Some(policy.conflicts.clone()).filter(|name| name != "siblings");
    let flags = [
        ("zones", policy.zones.join(",")),
        ("witness", policy.witness),
        ("ack", policy.ack),
        ("on-zone-loss", policy.on_zone_loss),
        ("home", policy.home),
        ("read-leases", policy.read_leases),
        ("pops", policy.pops),
        (
            "locks",
            keyspace.settings.get("locks").cloned().unwrap_or_default(),
        ),
        ("interval", duration(policy.interval_ms)),
        ("max-lag", duration(policy.max_lag_ms)),
        ("on-breach", policy.on_breach),
        ("read-level", read_level.unwrap_or_default()),
        ("conflicts", conflicts.unwrap_or_default()),
        ("keep-losers", duration(policy.keep_losers_ms.unwrap_or(0))),
    ];
    let parts = flags.iter().filter(|(_, value)| !value.is_empty());
    let mut parts: Vec<_> = parts
        .map(|(flag, value)| format!("--{flag} {value}"))
        .collect();
    parts.extend(keyspace.hash_tags.then(|| "--hash-tags".to_owned()));
    parts.extend(keyspace.strict_zones.then(|| "--strict-zones".to_owned()));
    if let Some(altering) = &keyspace.altering {
        let change = if altering.shards > keyspace.shards {
            format!("splitting into {} shards", altering.shards)
        } else {
            format!(
                "changing to {} mode",
                altering.to.clone().unwrap_or_default().mode
            )
        };
        parts.push(format!(
            "({change}, which moves the data to new Raft groups. Step 1, initial copy: {} of {} new groups \
             done. Step 2, stop writes: {} of {} old groups done. Step 3, final copy: {} new groups done. Still waiting for \
             {})",
            altering.filled,
            altering.successor_groups,
            altering.sealed,
            altering.old_groups,
            altering.ready,
            altering.waits_for.join(", ")
        ));
    }
    parts.extend(describe_incomplete_zones(keyspace).map(|line| format!("({line})")));
    parts.join(" ")
}

/// Describes the zones whose copy is incomplete, and the old copies that are kept in their place.
pub(super) fn describe_incomplete_zones(keyspace: &wire::Keyspace) -> Option<String> {
    if keyspace.incomplete_zones.is_empty() {
        return None;
    }
    let incomplete = format!(
        "the copy in {} is not complete yet",
        keyspace.incomplete_zones.join(", ")
    );
    if keyspace.retaining_zones.is_empty() {
        return Some(incomplete);
    }
    let retaining = keyspace.retaining_zones.join(", ");
    Some(format!(
        "{incomplete}; until then, the old copy in {retaining} is kept for recovery"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_names_the_incomplete_and_the_retaining_zones() {
        let keyspace = wire::Keyspace {
            incomplete_zones: vec!["eu".into(), "us".into()],
            retaining_zones: vec!["ap".into()],
            ..wire::Keyspace::default()
        };
        assert_eq!(
            describe_incomplete_zones(&keyspace).unwrap(),
            "the copy in eu, us is not complete yet; until then, the old copy in ap is kept for recovery"
        );
    }

    #[test]
    fn complete_keyspace_has_no_description() {
        assert_eq!(describe_incomplete_zones(&wire::Keyspace::default()), None);
    }
}
