//! Wire conversions for the settings of a keyspace, which the catalog stores apart from its policy.

use std::collections::BTreeMap;

use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::keyspace_settings::{KeyspaceSettings, Setting};
use meridian_core::catalog::pop_policy::PopPolicy;
use meridian_core::catalog::setting_values::{SettingError, SettingValue as _};
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_proto::admin::v1 as pb;

use crate::api_error::ApiError;
use crate::convert::keyspace_policy::conflicts_from_wire;

/// The text of settings, by their names.
pub(crate) type NamedSettings = BTreeMap<String, String>;

/// Returns the names of all settings.
pub(crate) fn names() -> Vec<String> {
    Setting::ALL
        .iter()
        .map(|(name, _)| (*name).to_owned())
        .chain([format!("{}NAME", super::indexes::SETTING_PREFIX)])
        .collect()
}

/// Returns the settings that `policy` and `named` specify. `current` supplies the omitted parts of a conflict
/// policy.
pub(crate) fn settings_from_wire(
    catalog: &Catalog,
    current: ConflictPolicy,
    policy: Option<&pb::Policy>,
    named: &NamedSettings,
) -> Result<KeyspaceSettings, ApiError> {
    let mut settings = KeyspaceSettings {
        conflicts: conflicts_from_wire(current, policy)?,
        ..KeyspaceSettings::default()
    };
    let in_policy = policy
        .into_iter()
        .flat_map(|policy| [("read-leases", &policy.read_leases), ("pops", &policy.pops)]);
    let in_policy = in_policy.filter(|(_, text)| !text.is_empty());

    for (name, text) in in_policy.chain(named.iter().map(|(name, text)| (name.as_str(), text))) {
        if settings.set(parse(catalog, name, text)?) {
            return Err(invalid(format!(
                "{name} is both in `policy` and in `settings`; remove one of them"
            )));
        }
    }
    Ok(settings)
}

/// Returns the settings that a restore takes from those of a backup.
pub(crate) fn restored_from_wire(
    catalog: &Catalog,
    backed_up: &NamedSettings,
) -> Result<KeyspaceSettings, ApiError> {
    let kept = backed_up
        .iter()
        .filter(|(name, _)| !Setting::ALL.contains(&(name.as_str(), false)));
    kept.map(|(name, text)| parse(catalog, name, text))
        .collect()
}

fn parse(catalog: &Catalog, name: &str, text: &str) -> Result<Setting, ApiError> {
    Setting::parse(name, text, &catalog.zones).map_err(|error| match error {
        SettingError::UnknownName => invalid(format!(
            "unknown keyspace setting {name:?}: use {}",
            names().join(", ")
        )),
        SettingError::Expected(values) => {
            invalid(format!("invalid value {text:?} for {name}: use {values}"))
        }
        SettingError::UnknownZone(zone) => ApiError::zone_not_found(&zone),
    })
}

fn invalid(message: String) -> ApiError {
    ApiError::invalid("INVALID_ARGUMENT", message)
}

pub(crate) fn settings_to_wire(catalog: &Catalog, settings: KeyspaceSettings) -> NamedSettings {
    let printed = settings
        .specified()
        .map(|setting| setting.print(&catalog.zones));
    printed
        .map(|(name, text)| (name.to_owned(), text))
        .collect()
}

/// Returns the read leases that are in effect for a keyspace, or an empty string if it has none.
pub(crate) fn leases_to_wire(catalog: &Catalog, keyspace: &Keyspace) -> String {
    match catalog.read_leases(keyspace) {
        ReadLeases::Off => String::new(),
        leases @ (ReadLeases::Leader | ReadLeases::All) => leases.name().to_owned(),
    }
}

/// Returns where a keyspace allows pops in `async` mode, or an empty string if it rejects them.
pub(crate) fn pops_to_wire(catalog: &Catalog, keyspace: &Keyspace) -> String {
    match catalog.pop_policy(keyspace) {
        PopPolicy::Reject => String::new(),
        pops @ (PopPolicy::Anywhere | PopPolicy::Zone(_)) => pops.print(&catalog.zones),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../../../docs/reference/keyspace-options.md");

    fn named(settings: &[(&str, &str)]) -> NamedSettings {
        settings
            .iter()
            .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
            .collect()
    }

    #[test]
    fn manual_has_each_setting_and_says_whether_a_restore_keeps_it() {
        for (name, is_restored) in Setting::ALL {
            let row = PAGE
                .lines()
                .find(|line| line.starts_with(&format!("| `--{name}`")));
            let ending = if *is_restored { "| yes |" } else { "| no |" };
            assert!(
                row.is_some_and(|row| row.ends_with(ending)),
                "{name}: {row:?}"
            );
        }
    }

    #[test]
    fn restore_skips_the_settings_that_belong_to_the_original() {
        let backed_up = named(&[
            ("pops", "zone:gone"),
            ("read-leases", "all"),
            ("max-size", "7"),
        ]);
        let restored = restored_from_wire(&Catalog::default(), &backed_up).unwrap();
        assert_eq!(
            restored.specified().collect::<Vec<_>>(),
            [Setting::MaxSize(7)]
        );
    }

    #[test]
    fn unknown_or_repeated_setting_is_rejected() {
        let catalog = Catalog::default();
        assert!(restored_from_wire(&catalog, &named(&[("colour", "red")])).is_err());

        let policy = pb::Policy {
            pops: "anywhere".to_owned(),
            ..pb::Policy::default()
        };
        let convert =
            |named| settings_from_wire(&catalog, ConflictPolicy::default(), Some(&policy), &named);
        assert!(convert(named(&[("history", "1")])).is_ok());
        assert!(convert(named(&[("pops", "reject")])).is_err());
    }
}
