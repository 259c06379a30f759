//! Assigns a role to each column of a table: key, value, metadata or ignored.
//!
//! The names of `Column` and its fields are part of the `Debug` form of `DetectedFormat`, which is
//! stored in resume files that must keep working across releases. Do not rename them.

use std::borrow::Cow;

use super::survey::Survey;
use crate::args::ReadingArgs;
use crate::transfer::source::dialect::{Dialect, Role};
use crate::transfer::source::doubt::Doubt;
use crate::transfer::source::rows::{Field, Row};
use crate::transfer::source::rules::Rules;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) role: Role,
}

/// The columns of a table and, if the value extends to the end of the row, the index of its first
/// column.
pub(super) type Columns = (Vec<Column>, Option<usize>);

pub(super) fn is_named(field: &Field, name: &str) -> bool {
    field
        .text
        .trim_ascii()
        .eq_ignore_ascii_case(name.as_bytes())
}

/// Returns the arguments of `--key` and `--value` that are column names and not column numbers.
pub(super) fn names(reading: &ReadingArgs) -> Vec<&str> {
    let given = [&reading.key, &reading.value].into_iter().flatten();
    let is_name = |name: &&str| name.trim_end_matches('-').parse::<usize>().is_err();
    given.map(String::as_str).filter(is_name).collect()
}

pub(super) fn of(
    survey: &Survey,
    reading: &ReadingArgs,
    has_header: bool,
) -> Result<Columns, Doubt> {
    let first = survey.first.first();
    let heading = Heading {
        row: first.filter(|_| has_header),
        // Trailing columns that have neither a name nor any values are not counted.
        width: width(survey, first),
    };
    let (key, value) = heading.pair(reading)?;
    let rest = reading.value.as_deref().filter(|value| is_rest(value));
    let rules = Rules::of(reading);
    let mut columns = Vec::new();
    let mut unknown = Vec::new();
    for at in 0..survey.columns.len() {
        let name = heading.name(at);
        let is_filled = survey
            .columns
            .get(at)
            .is_some_and(|column| column.filled > 0);
        let role = match at {
            at if at == key => Some(Role::Key),
            at if at == value && rest.is_some() => Some(Role::Nothing),
            at if at == value => Some(Role::Value),
            _ if !has_header || !is_filled => Some(Role::Nothing),
            _ => rules.role(&name, Dialect::Plain),
        };
        if role.is_none() {
            unknown.push(name.clone());
        }
        let role = role.unwrap_or(Role::Nothing);
        columns.push(Column { name, role });
    }
    if unknown.is_empty() {
        return Ok((columns, rest.map(|_| value)));
    }
    let unknown = unknown.join(",");
    let why = format!(
        "the table has other columns in addition to the key and the value; use --ignore {unknown:?} to import the records without them"
    );
    Err(Doubt::new(why).or(&["--ignore", &unknown]))
}

fn width(survey: &Survey, first: Option<&Row>) -> usize {
    let is_there = |at: &usize| {
        let named = first.and_then(|row| row.fields.get(*at));
        let column = survey.columns.get(*at);
        named.is_some_and(|field| !field.is_blank()) || column.is_some_and(|it| it.filled > 0)
    };
    let last = (0..survey.columns.len()).rev().find(is_there);
    last.map_or(0, |last| last + 1)
}

/// Returns whether `value` is an open-ended range such as `2-`, which selects the second column and
/// all following ones.
pub(super) fn is_rest(value: &str) -> bool {
    let column = value.strip_suffix('-');
    column.is_some_and(|column| column.parse::<usize>().is_ok())
}

struct Heading<'r> {
    /// The row with the column names, if the table has one.
    row: Option<&'r Row>,
    width: usize,
}

impl Heading<'_> {
    /// Returns the name of the column at `index`, or its 1-based number if it has no name.
    fn name(&self, at: usize) -> String {
        let field = self.row.and_then(|row| row.fields.get(at));
        let name = field.map(|field| String::from_utf8_lossy(field.text.trim_ascii()));
        let name = name.filter(|name| !name.is_empty());
        name.map_or_else(|| (at + 1).to_string(), Cow::into_owned)
    }

    /// Returns the indexes of the key column and the value column.
    fn pair(&self, reading: &ReadingArgs) -> Result<(usize, usize), Doubt> {
        let key = self.find(reading.key.as_deref(), "key")?;
        let value = self.find(reading.value.as_deref(), "value")?;
        let (key, value) = match (key, value) {
            (Some(key), Some(value)) => (key, value),
            (None, None) if self.width <= 2 => (0, 1),
            // If only one of two columns is identified, the other column has the remaining role.
            (Some(key), None) if self.width <= 2 => (key, 1 - key.min(1)),
            (None, Some(value)) if self.width <= 2 || value == 1 => (1 - value.min(1), value),
            _ => {
                let width = self.width;
                let why = format!(
                    "the table has {width} columns; select two of them by name or number with --key COLUMN --value COLUMN"
                );
                let names: Vec<_> = (0..width).map(|at| self.name(at)).collect();
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                return Err(Doubt::new(why).pairs(&names));
            }
        };
        let is_chosen = reading.key.is_some() || reading.value.is_some();
        let is_unnamed = |at: usize| {
            self.row
                .is_some_and(|row| row.fields.get(at).is_none_or(Field::is_blank))
        };
        if !is_chosen && (is_unnamed(key) || is_unnamed(value)) {
            let why = "the key column or the value column has no name in the header line. If the real header is on a later line, use \
                --skip N to skip the N lines above it. Otherwise, select the columns with --key 1 --value 2";
            let below = self.row.map_or(0, |row| row.line).to_string();
            let doubt = Doubt::new(why).or(&["--skip", &below]);
            return Err(doubt.or(&["--key", "1"]).and(&["--value", "2"]));
        }
        if key == value {
            return Err(
                "the key and the value refer to the same column; select two different columns with --key COLUMN --value COLUMN".into(),
            );
        }
        Ok((key, value))
    }

    fn find(&self, wanted: Option<&str>, option: &str) -> Result<Option<usize>, String> {
        let fields = self
            .row
            .map(|row| row.fields.as_slice())
            .unwrap_or_default();
        let all = |name: &str| {
            let named = fields.iter().enumerate();
            let named = named.filter(|(_, field)| is_named(field, name));
            named.map(|(at, _)| at).collect::<Vec<_>>()
        };
        let found = all(wanted.unwrap_or(option));
        match (found.as_slice(), wanted) {
            ([one], _) => Ok(Some(*one)),
            ([], None) => Ok(None),
            ([], Some(name)) => self.number(name, option).map(Some),
            (_, _) => Err(format!(
                "several columns are named {:?}; select one by number with --{option} NUMBER",
                wanted.unwrap_or(option)
            )),
        }
    }

    fn number(&self, name: &str, option: &str) -> Result<usize, String> {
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
                let names: Vec<_> = (0..self.width).map(|at| self.name(at)).collect();
                let names = names.join(", ");
                Err(format!(
                    "column {name:?} does not exist; available columns: {names}"
                ))
            }
        }
    }
}
