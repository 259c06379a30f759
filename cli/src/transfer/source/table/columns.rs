//! Assigns a role to each column of a table: key, value, metadata or ignored.
//!
//! The names of `Column` and its fields are part of the `Debug` form of `DetectedFormat`, which is
//! stored in resume files that must keep working across releases. Do not rename them.

use std::borrow::Cow;

use super::column_stats::TableStats;
use crate::args::ParseArgs;
use crate::transfer::source::ambiguous_format::Ambiguity;
use crate::transfer::source::csv::{Field, Row};
use crate::transfer::source::exporter_dialect::{ExporterDialect, FieldRole};
use crate::transfer::source::field_mapping::Rules;
use crate::transfer::source::row_keys::suggest_rows;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) role: FieldRole,
}

/// The columns of a table with their roles. The second element is the index of the column at which
/// the value starts, if the value includes all following columns (as with `--value 2-`).
pub(super) type ColumnLayout = (Vec<Column>, Option<usize>);

pub(super) fn has_name(field: &Field, name: &str) -> bool {
    field
        .text
        .trim_ascii()
        .eq_ignore_ascii_case(name.as_bytes())
}

/// Returns the arguments of `--key` and `--value` that are column names and not column numbers.
pub(super) fn selected_names(reading: &ParseArgs) -> Vec<&str> {
    let given = [&reading.key, &reading.value].into_iter().flatten();
    let is_name = |name: &&str| name.trim_end_matches('-').parse::<usize>().is_err();
    let names = given.flat_map(|names| names.split(|ch| ch == ',' && reading.row.is_some()));
    names.filter(is_name).collect()
}

pub(super) fn assign_roles(
    stats: &TableStats,
    reading: &ParseArgs,
    has_header: bool,
) -> Result<ColumnLayout, Ambiguity> {
    let first = stats.first_rows.first();
    let header = TableHeader {
        row: first.filter(|_| has_header),
        // Trailing columns that have neither a name nor any values are not counted.
        width: used_width(stats, first),
    };
    if reading.row.is_some() {
        let role = |index| {
            if index < header.width {
                FieldRole::Value
            } else {
                FieldRole::Nothing
            }
        };
        let columns = (0..stats.columns.len()).map(|index| Column {
            name: header.name(index),
            role: role(index),
        });
        return Ok((columns.collect(), None));
    }
    let (key, value) = header.key_value_columns(reading)?;
    let rest = reading
        .value
        .as_deref()
        .filter(|value| is_open_range(value));
    let rules = Rules::from_args(reading);
    let mut columns = Vec::new();
    let mut unknown = Vec::new();
    for index in 0..stats.columns.len() {
        let name = header.name(index);
        let is_filled = stats
            .columns
            .get(index)
            .is_some_and(|column| column.filled > 0);
        let role = match index {
            index if index == key => Some(FieldRole::Key),
            index if index == value && rest.is_some() => Some(FieldRole::Nothing),
            index if index == value => Some(FieldRole::Value),
            _ if !has_header || !is_filled => Some(FieldRole::Nothing),
            _ => rules.role(&name, ExporterDialect::Plain),
        };
        if role.is_none() {
            unknown.push(name.clone());
        }
        let role = role.unwrap_or(FieldRole::Nothing);
        columns.push(Column { name, role });
    }
    if unknown.is_empty() {
        return Ok((columns, rest.map(|_| value)));
    }
    let unknown = unknown.join(",");
    let message = format!(
        "the table has other columns in addition to the key and the value; use --key COLUMN --row json to store whole rows, or --ignore \
         {unknown:?} to import the records without them"
    );
    let names: Vec<_> = columns
        .iter()
        .take(header.width)
        .map(|column| column.name.as_str())
        .collect();
    Err(suggest_rows(Ambiguity::new(message), &names, true))
}

fn used_width(stats: &TableStats, first: Option<&Row>) -> usize {
    let is_used = |index: &usize| {
        let named = first.and_then(|row| row.fields.get(*index));
        let column = stats.columns.get(*index);
        named.is_some_and(|field| !field.is_blank()) || column.is_some_and(|it| it.filled > 0)
    };
    let last = (0..stats.columns.len()).rev().find(is_used);
    last.map_or(0, |last| last + 1)
}

/// Returns whether `value` is an open-ended range such as `2-`, which selects the second column and
/// all following ones.
pub(super) fn is_open_range(value: &str) -> bool {
    let column = value.strip_suffix('-');
    column.is_some_and(|column| column.parse::<usize>().is_ok())
}

struct TableHeader<'r> {
    /// The row with the column names, if the table has one.
    row: Option<&'r Row>,
    width: usize,
}

impl TableHeader<'_> {
    /// Returns the name of the column at `index`, or its 1-based number if it has no name.
    fn name(&self, index: usize) -> String {
        let field = self.row.and_then(|row| row.fields.get(index));
        let name = field.map(|field| String::from_utf8_lossy(field.text.trim_ascii()));
        let name = name.filter(|name| !name.is_empty());
        name.map_or_else(|| (index + 1).to_string(), Cow::into_owned)
    }

    /// Returns the indexes of the key column and the value column.
    fn key_value_columns(&self, reading: &ParseArgs) -> Result<(usize, usize), Ambiguity> {
        let key = self.find_column(reading.key.as_deref(), "key")?;
        let value = self.find_column(reading.value.as_deref(), "value")?;
        let (key, value) = match (key, value) {
            (Some(key), Some(value)) => (key, value),
            (None, None) if self.width <= 2 => (0, 1),
            // If only one of two columns is identified, the other column has the remaining role.
            (Some(key), None) if self.width <= 2 => (key, 1 - key.min(1)),
            (None, Some(value)) if self.width <= 2 || value == 1 => (1 - value.min(1), value),
            _ => {
                let width = self.width;
                let message = format!(
                    "the table has {width} columns; store whole rows with --key COLUMN --row json, or select two columns by name or \
                     number with --key COLUMN --value COLUMN"
                );
                let names: Vec<_> = (0..width).map(|index| self.name(index)).collect();
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                return Err(suggest_rows(Ambiguity::new(message), &names, true));
            }
        };
        let has_selection = reading.key.is_some() || reading.value.is_some();
        let is_unnamed = |index: usize| {
            self.row
                .is_some_and(|row| row.fields.get(index).is_none_or(Field::is_blank))
        };
        if !has_selection && (is_unnamed(key) || is_unnamed(value)) {
            let message = "the key column or the value column has no name in the header line. If the real header is on a later line, use \
                --skip N to skip the N lines above it. Otherwise, select the columns with --key 1 --value 2";
            let lines_to_skip = self.row.map_or(0, |row| row.line).to_string();
            let ambiguity = Ambiguity::new(message).or(&["--skip", &lines_to_skip]);
            return Err(ambiguity.or(&["--key", "1"]).and(&["--value", "2"]));
        }
        if key == value {
            return Err(
                "the key and the value refer to the same column; select two different columns with --key COLUMN --value COLUMN".into(),
            );
        }
        Ok((key, value))
    }

    fn find_column(&self, selected: Option<&str>, option: &str) -> Result<Option<usize>, String> {
        let fields = self
            .row
            .map(|row| row.fields.as_slice())
            .unwrap_or_default();
        let indexes_named = |name: &str| {
            let named = fields.iter().enumerate();
            let named = named.filter(|(_, field)| has_name(field, name));
            named.map(|(index, _)| index).collect::<Vec<_>>()
        };
        let found = indexes_named(selected.unwrap_or(option));
        match (found.as_slice(), selected) {
            ([one], _) => Ok(Some(*one)),
            ([], None) => Ok(None),
            ([], Some(name)) => self.parse_column_number(name, option).map(Some),
            (_, _) => Err(format!(
                "several columns are named {:?}; select one by number with --{option} NUMBER",
                selected.unwrap_or(option)
            )),
        }
    }

    fn parse_column_number(&self, name: &str, option: &str) -> Result<usize, String> {
        match name.trim_end_matches('-').parse::<usize>() {
            Ok(number) if (1..=self.width).contains(&number) => Ok(number - 1),
            Ok(_) => Err(format!(
                "column {name} does not exist; the table has {} columns",
                self.width
            )),
            Err(_) if self.row.is_none() => Err(format!(
                "--{option} {name:?} is not a column number, and the table has no header line; specify the column by number"
            )),
            Err(_) => {
                let names: Vec<_> = (0..self.width).map(|index| self.name(index)).collect();
                let names = names.join(", ");
                Err(format!(
                    "column {name:?} does not exist; available columns: {names}"
                ))
            }
        }
    }
}
