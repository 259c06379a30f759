//! Maps the fields of a record to roles according to the command-line options: which fields are the
//! key and the value, and which are ignored.

use std::fmt;

use super::exporter_dialect::{ExporterDialect, FieldRole, common_role};
use crate::args::{Base64Fields, Nulls, ParseArgs, RowEncoding, TtlUnit};

/// The command-line options that control how the fields of a record are interpreted.
///
/// The names of this struct and its fields, and the variant names of `Nulls`, `Base64Fields` and
/// `TtlUnit`, are part of the `Debug` form of `DetectedFormat`. That form is stored in resume files
/// that must keep working across releases. Do not rename any of them.
#[derive(Clone, Default, PartialEq, Eq)]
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
    pub(super) row: Option<RowEncoding>,
    pub(super) key_separator: Option<String>,
    pub(super) database: Option<u32>,
    /// Whether an unquoted `NULL` in a table means null, as in the output of `mysql`.
    pub(super) has_null_words: bool,
    pub(super) empty_is_null: bool,
    /// The empty cells of a table, unless the options say what they mean.
    pub(super) empty_cells: EmptyCells,
    proposed: Vec<String>,
}

/// The kinds of empty cells in a table. PostgreSQL quotes an empty string, and writes nothing for a null.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EmptyCells {
    pub(super) has_quoted: bool,
    pub(super) has_unquoted: bool,
}

/// Omits the fields from `row` on while they are unset, so that resume files without them still match.
impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut form = f.debug_struct("Rules");
        form.field("key", &self.key)
            .field("value", &self.value)
            .field("ignore", &self.ignore)
            .field("drop_marked", &self.drop_marked)
            .field("under", &self.under)
            .field("nulls", &self.nulls)
            .field("time_zone_ms", &self.time_zone_ms)
            .field("base64", &self.base64)
            .field("ttl_unit", &self.ttl_unit)
            .field("json_values", &self.json_values);
        if self.row.is_some() || self.database.is_some() || self.has_null_words {
            form.field("row", &self.row)
                .field("key_separator", &self.key_separator)
                .field("database", &self.database)
                .field("has_null_words", &self.has_null_words);
        }
        if self.empty_is_null {
            form.field("empty_is_null", &true);
        }
        form.finish()
    }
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
            row: reading.row,
            key_separator: reading.key_separator.clone(),
            database: reading.database,
            has_null_words: false,
            empty_is_null: reading.empty_is_null == Some(true),
            empty_cells: EmptyCells::default(),
            proposed: reading.proposed.clone(),
        }
    }

    /// Returns the command-line options that select and ignore fields according to these rules, and
    /// `--json-values` if it is set.
    pub(super) fn options(&self) -> Vec<String> {
        let given = [
            ("--under", &self.under),
            ("--key", &self.key),
            ("--value", &self.value),
            ("--key-separator", &self.key_separator),
        ];
        let given = given.into_iter();
        let named = given.filter_map(|(option, name)| Some(format!("{option} {}", name.as_ref()?)));
        let mut options: Vec<String> = named.collect();
        if !self.ignore.is_empty() {
            options.push(format!("--ignore {}", self.ignore.join(",")));
        }
        options.extend(
            self.row
                .map(|encoding| format!("--row {encoding:?}").to_lowercase()),
        );
        options.extend(
            self.database
                .map(|database| format!("--database {database}")),
        );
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
            proposed: self.proposed.clone(),
            ..Self::default()
        }
    }

    pub(super) fn with_table_nulls(self, has_null_words: bool, empty_cells: EmptyCells) -> Self {
        Self {
            has_null_words,
            empty_cells,
            ..self
        }
    }

    /// Returns whether `option` comes from a proposal, and not from the user.
    pub(super) fn is_proposed(&self, option: &str) -> bool {
        self.proposed.iter().any(|proposed| proposed == option)
    }

    /// Returns whether `--ignore` names this field.
    pub(super) fn ignores(&self, name: &str) -> bool {
        self.ignore
            .iter()
            .any(|given| given.eq_ignore_ascii_case(name.trim()))
    }

    /// Returns whether `--drop-marked` names this field.
    pub(super) fn drops_marked(&self, name: &str) -> bool {
        self.drop_marked
            .iter()
            .any(|given| given.eq_ignore_ascii_case(name.trim()))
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
        if self.drops_marked(name) {
            return Some(FieldRole::Deleted);
        }
        let role = dialect.specific_role(name).or_else(|| common_role(name));
        if self.ignores(name) && role != Some(FieldRole::Deleted) {
            return Some(FieldRole::Nothing);
        }

        let is_guess = self.is_proposed("--key") || self.is_proposed("--value");
        let unselected = (!is_guess).then_some(FieldRole::Nothing);
        match role {
            Some(FieldRole::Key | FieldRole::KeyBase64) if self.key.is_some() => unselected,
            Some(FieldRole::Value | FieldRole::ValueBase64) if self.value.is_some() => unselected,
            None if self.has_selection() => unselected,
            role => role,
        }
    }

    /// Returns whether the import skips records that are flagged as deleted by the field named
    /// `marker`.
    ///
    /// That is the case with `--drop-marked` for this field. Ignoring any standard deletion field,
    /// as with `--ignore deleted`, has the same effect for all deletion fields.
    pub(super) fn skips_marked(&self, marker: &str) -> bool {
        let is_marker = |name: &String| common_role(name) == Some(FieldRole::Deleted);
        self.drops_marked(marker) || self.ignore.iter().any(is_marker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_form_matches_existing_resume_files_unless_a_later_option_is_set() {
        let stored = "Rules { key: None, value: None, ignore: [], drop_marked: [], under: None, nulls: None, time_zone_ms: None, \
            base64: None, ttl_unit: None, json_values: false }";
        assert_eq!(format!("{:?}", Rules::default()), stored);
        assert_ne!(
            format!(
                "{:?}",
                Rules {
                    database: Some(0),
                    ..Rules::default()
                }
            ),
            stored
        );
    }
}
