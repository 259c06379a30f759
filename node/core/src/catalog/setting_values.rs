//! The text of each type of keyspace setting, in which clients and backups name its values.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

use super::conflict_policy::ConflictPolicy;
use super::leader_layout::LeaderLayout;
use super::lock_policy::LockPolicy;
use super::pop_policy::PopPolicy;

/// The default time for which a last-writer-wins keyspace keeps the siblings that lost to a newer
/// one: one week, which leaves an operator time to inspect them.
pub const KEEP_LOSERS_MS_DEFAULT: u64 = 7 * 24 * 60 * 60 * 1000;

/// The names of the cluster's zones.
pub type ZoneNames = BTreeMap<ZoneId, String>;

/// The reason why a name and a text are no setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingError {
    /// No setting has the name.
    UnknownName,
    /// The text is none of the values that this describes.
    Expected(&'static str),
    /// The text names this zone, which does not exist.
    UnknownZone(String),
}

/// A type whose values have a text. Invariant: `parse` accepts whatever `print` returns.
pub trait SettingValue: Sized {
    /// Parses a value.
    fn parse(text: &str, zones: &ZoneNames) -> Result<Self, SettingError>;

    /// Returns the value's text.
    fn print(self, zones: &ZoneNames) -> String;
}

/// Returns the one of `values` that prints as `text`.
pub(super) fn choose<T: SettingValue + Copy>(
    values: &[T],
    text: &str,
    expected: &'static str,
) -> Result<T, SettingError> {
    let found = values
        .iter()
        .find(|value| value.print(&ZoneNames::new()) == text);
    found.copied().ok_or(SettingError::Expected(expected))
}

impl SettingValue for u64 {
    fn parse(text: &str, _zones: &ZoneNames) -> Result<Self, SettingError> {
        text.parse()
            .map_err(|_invalid| SettingError::Expected("a whole number without a unit"))
    }

    fn print(self, _zones: &ZoneNames) -> String {
        self.to_string()
    }
}

impl SettingValue for bool {
    fn parse(text: &str, _zones: &ZoneNames) -> Result<Self, SettingError> {
        choose(&[true, false], text, "on or off")
    }

    fn print(self, _zones: &ZoneNames) -> String {
        if self { "on" } else { "off" }.to_owned()
    }
}

/// A pinned layout of the leaders, or `None` if the load decides.
impl SettingValue for Option<LeaderLayout> {
    fn parse(text: &str, _zones: &ZoneNames) -> Result<Self, SettingError> {
        let layouts = [
            None,
            Some(LeaderLayout::Gathered),
            Some(LeaderLayout::Spread),
        ];
        choose(&layouts, text, "auto, gathered or spread")
    }

    fn print(self, _zones: &ZoneNames) -> String {
        let name = match self {
            None => "auto",
            Some(LeaderLayout::Gathered) => "gathered",
            Some(LeaderLayout::Spread) => "spread",
        };
        name.to_owned()
    }
}

impl SettingValue for LockPolicy {
    fn parse(text: &str, _zones: &ZoneNames) -> Result<Self, SettingError> {
        choose(&[Self::Reject, Self::PerZone], text, "reject or per-zone")
    }

    fn print(self, _zones: &ZoneNames) -> String {
        match self {
            Self::Reject => "reject",
            Self::PerZone => "per-zone",
        }
        .to_owned()
    }
}

impl SettingValue for PopPolicy {
    fn parse(text: &str, zones: &ZoneNames) -> Result<Self, SettingError> {
        let Some(name) = text.strip_prefix("zone:") else {
            return choose(
                &[Self::Reject, Self::Anywhere],
                text,
                "reject, anywhere or zone:NAME",
            );
        };
        let zone = zones.iter().find(|(_, known)| *known == name);
        zone.map(|(id, _)| Self::Zone(*id))
            .ok_or_else(|| SettingError::UnknownZone(name.to_owned()))
    }

    fn print(self, zones: &ZoneNames) -> String {
        match self {
            Self::Reject => "reject".to_owned(),
            Self::Anywhere => "anywhere".to_owned(),
            Self::Zone(zone) => format!("zone:{}", zones.get(&zone).map_or("", String::as_str)),
        }
    }
}

impl SettingValue for ConflictPolicy {
    fn parse(text: &str, _zones: &ZoneNames) -> Result<Self, SettingError> {
        let keep_ms = match text {
            "siblings" => return Ok(Self::Siblings),
            "newest" => Some(KEEP_LOSERS_MS_DEFAULT),
            _ => text
                .strip_prefix("newest:")
                .and_then(|time| time.parse().ok()),
        };
        let policy = keep_ms.map(|keep_ms| Self::Newest { keep_ms });
        policy.ok_or(SettingError::Expected(
            "siblings, newest or newest:MILLISECONDS",
        ))
    }

    fn print(self, _zones: &ZoneNames) -> String {
        match self {
            Self::Siblings => "siblings".to_owned(),
            Self::Newest { keep_ms } => format!("newest:{keep_ms}"),
        }
    }
}
