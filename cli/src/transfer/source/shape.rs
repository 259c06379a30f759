//! Detects the format of an import file from its content, its file name and the command-line
//! options.

use std::io;

use super::entry::Sink;
use super::exported;
use super::json::{self, Json};
use super::lines::Lines;
use super::opened::Opened;
use super::rules::Rules;
use super::table::{self, Table};
use super::text::Text;
use super::turns;
use super::wanted::{Refusal, Wanted};
use crate::args::{Form, ReadingArgs};

/// The format of an import file, with all settings that are needed to parse it.
///
/// The `Debug` form of this type is stored in resume files, which must keep working across
/// releases. Do not rename any variant, struct or field that appears in that form, at any depth.
/// The type names of enums do not appear in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) enum Shape {
    Json(Json),
    Table(Table),
    /// A TSV file that ends with the `END_OF_EXPORT` marker of `kv export`.
    Export,
    Turns,
}

impl Shape {
    pub(super) fn of(opened: &mut Opened, wanted: &Wanted) -> Result<Self, Refusal> {
        let told = wanted.reading.format;
        let is_table = matches!(wanted.named, Some(Form::Tsv | Form::Csv));
        let is_blank = opened.sample().trim_ascii().is_empty();
        let is_json = match told {
            Some(Form::Jsonl | Form::Json | Form::Map) => true,
            Some(Form::Tsv | Form::Csv) => false,
            Some(Form::Turns) => return Ok(Self::Turns),
            None if opened.is_export() => false,
            None => {
                let is_named = wanted.named == Some(Form::Jsonl);
                is_blank || is_named || json::begins(opened.sample(), is_table)
            }
        };
        if is_json {
            let named = wanted.named.filter(|_| !is_table);
            let rules = Rules::of(&wanted.reading);
            let json = json::judge(opened, told.or(named), rules)?;
            if wanted.reading.until.is_some() && json.place() != "line" {
                let why = "--until stops the import at a line number, which is not possible in a file that is a single JSON document; \
                    omit --until";
                return Err(Refusal::Unclear(why.into()));
            }
            return Ok(Self::Json(json));
        }
        if wanted.reading.under.is_some() {
            return Err(Refusal::Unclear(
                "--under applies only to JSON, and the file is not JSON; omit --under".into(),
            ));
        }
        if opened.is_export() && is_as_exported(&wanted.reading) {
            return Ok(Self::Export);
        }
        Ok(Self::Table(table::judge(opened, wanted)?))
    }

    /// Returns the word that messages use for a position in the file: "line" or "record".
    pub(in crate::transfer) const fn place(&self) -> &'static str {
        match self {
            Self::Json(json) => json.place(),
            Self::Table(_) | Self::Export | Self::Turns => "line",
        }
    }

    pub(super) const fn is_of_etcd(&self) -> bool {
        matches!(self, Self::Json(json) if json.is_of_etcd())
    }

    /// Returns the value of `--format` that selects this format.
    pub(in crate::transfer) const fn form(&self) -> &'static str {
        match self {
            Self::Json(json) => json.form(),
            Self::Table(table) => table.form(),
            Self::Export => "tsv",
            Self::Turns => "turns",
        }
    }

    pub(super) fn options(&self) -> Vec<String> {
        let form = format!("--format {}", self.form());
        match self {
            Self::Json(json) => [vec![form], json.options()].concat(),
            Self::Table(table) => [vec![form], table.options()].concat(),
            Self::Export | Self::Turns => vec![form],
        }
    }

    pub(super) fn read(&self, text: Lines<Text>, sink: &mut Sink<'_>) -> io::Result<()> {
        match self {
            Self::Json(json) => json.read(text, sink),
            Self::Table(table) => table.read(text, sink),
            Self::Export => exported::read(text, sink),
            Self::Turns => turns::read(text, sink),
        }
    }
}

/// Returns whether the options are compatible with parsing the file as the TSV format of
/// `kv export`.
fn is_as_exported(reading: &ReadingArgs) -> bool {
    let is_tsv =
        reading.format != Some(Form::Csv) && reading.delimiter.is_none_or(|it| it == b'\t');
    let chooses = reading.key.is_some() || reading.value.is_some();
    is_tsv && !chooses && reading.header != Some(true) && reading.quotes != Some(true)
}
