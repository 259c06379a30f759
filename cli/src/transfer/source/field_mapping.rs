//! Maps the fields of a record to roles according to the command-line options: which fields are the
//! key and the value, and which are ignored.

use super::exporter_dialect::{ExporterDialect, FieldRole, common_role};
use crate::args::{Base64Fields, Nulls, ParseArgs, TtlUnit};

/// The command-line options that control how the fields of a record are interpreted.
///
/// The names of this struct and its fields, and the variant names of `Nulls`, `Base64Fields` and
/// `TtlUnit`, are part of the `Debug` form of `DetectedFormat`. That form is stored in resume files
/// that must keep working across releases. Do not rename any of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) key: Option<String>,
    pub(super) value: Option<String>,
    ignore: Vec<String>,
    drop_marked: Vec<String>,
    pub(super) under: Option<String>,
    pub(super) nulls: Option<Nulls>,
    pub(super) time_zone_ms: Option<i64>,
    pub(super) base64: Option<Base64Fields>,
    pub(super) ttl_unit: Option<TtlUnit>,
    pub(super) json_values: bool,
}

impl Rules {
    pub(super) fn from_args(reading: &ParseArgs) -> Self {
        Self {
            key: reading.key.clone(),
            value: reading.value.clone(),
            ignore: reading.ignore.clone(),
            drop_marked: reading.drop_marked.clone(),
            under: reading.under.clone(),
            nulls: reading.nulls,
            time_zone_ms: reading.time_zone,
            base64: reading.base64,
            ttl_unit: reading.ttl_unit,
            json_values: reading.json_values,
        }
    }

    /// Returns the command-line options that select and ignore fields according to these rules, and
    /// `--json-values` if it is set.
    pub(super) fn options(&self) -> Vec<String> {
        let given = [
            ("--under", &self.under),
            ("--key", &self.key),
            ("--value", &self.value),
        ];
        let given = given.into_iter();
        let named = given.filter_map(|(option, name)| Some(format!("{option} {}", name.as_ref()?)));
        let mut options: Vec<String> = named.collect();
        if !self.ignore.is_empty() {
            options.push(format!("--ignore {}", self.ignore.join(",")));
        }
        if self.json_values {
            options.push("--json-values".to_owned());
        }
        options
    }

    /// Returns the subset of these rules that applies to records written as `"KEY": VALUE` members
    /// of a JSON object.
    pub(super) fn for_member(&self) -> Self {
        Self {
            json_values: self.json_values,
            nulls: self.nulls,
            ..Self::default()
        }
    }

    /// Returns whether `--key` or `--value` was given. If so, unknown fields are ignored.
    pub(super) const fn has_selection(&self) -> bool {
        self.key.is_some() || self.value.is_some()
    }

    /// Returns what the field `name` means in a record (its key, value, expiry time and so on), or
    /// `None` if the field is unknown.
    pub(super) fn role(&self, name: &str, dialect: ExporterDialect) -> Option<FieldRole> {
        let is_selected = |selected: &Option<String>| {
            let selected = selected.as_deref();
            selected.is_some_and(|selected| selected.eq_ignore_ascii_case(name.trim()))
        };
        if is_selected(&self.key) {
            return Some(FieldRole::Key);
        }
        if is_selected(&self.value) {
            return Some(FieldRole::Value);
        }
        let is_match = |given: &String| given.eq_ignore_ascii_case(name.trim());
        if self.drop_marked.iter().any(is_match) {
            return Some(FieldRole::Deleted);
        }
        let role = dialect.specific_role(name).or_else(|| common_role(name));
        if self.ignore.iter().any(is_match) && role != Some(FieldRole::Deleted) {
            return Some(FieldRole::Nothing);
        }
        match role {
            Some(FieldRole::Key | FieldRole::KeyBase64) if self.key.is_some() => {
                Some(FieldRole::Nothing)
            }
            Some(FieldRole::Value | FieldRole::ValueBase64) if self.value.is_some() => {
                Some(FieldRole::Nothing)
            }
            None if self.has_selection() => Some(FieldRole::Nothing),
            role => role,
        }
    }

    /// Returns whether the import skips records that are flagged as deleted by the field named
    /// `marker`.
    ///
    /// That is the case with `--drop-marked` for this field. Ignoring any standard deletion field,
    /// as with `--ignore deleted`, has the same effect for all deletion fields.
    pub(super) fn skips_marked(&self, marker: &str) -> bool {
        let is_match = |given: &String| given.eq_ignore_ascii_case(marker.trim());
        let is_marker = |name: &String| common_role(name) == Some(FieldRole::Deleted);
        self.drop_marked.iter().any(is_match) || self.ignore.iter().any(is_marker)
    }
}
