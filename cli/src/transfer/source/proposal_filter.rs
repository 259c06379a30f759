//! Decides whether a reading of a rejected file is safe to propose. The user can still select any reading with options.

use super::ImportSource;
use super::row_keys::is_identifier_name;
use super::validate::ValidationSummary;
use crate::args::ParseArgs;

pub(super) const EMPTY_CELLS: &str = "stores empty cells as empty text; if they are NULL, as in PostgreSQL's CSV, add --empty-is-null yes";

/// Returns whether the records that `reading` yields are plausibly the data of the file.
pub(super) fn is_plausible(source: &ImportSource, reading: &ParseArgs) -> bool {
    let findings = &source.findings;
    let ValidationSummary {
        records,
        duplicates,
        malformed,
        comment_keys,
        ..
    } = *findings;
    let loses_rows = if reading.row.is_some() {
        duplicates > 0
    } else {
        2 * duplicates >= records
    };
    // With `--nulls empty`, a dump of keys without values is what the user asked for.
    let has_equal_values = records > 1
        && !findings.has_distinct_values
        && (findings.has_value || reading.nulls.is_none());
    let has_comments = comment_keys > 0 && comment_keys < records;
    // An array of a few objects without an id may hold the databases of a Redis dump, one object for each.
    let has_arbitrary_key = reading.row.is_some()
        && source.format.name() == "json"
        && records < 3
        && !reading
            .key
            .as_deref()
            .is_some_and(|key| key.split(',').any(is_identifier_name));
    !(records == 0
        || malformed > records
        || loses_rows
        || has_equal_values
        || has_comments
        || has_arbitrary_key)
}

/// Describes what a proposal leaves out or cannot know, beyond the skipped records that its preview counts.
pub(super) fn caveats(source: &ImportSource, reading: &ParseArgs) -> Vec<String> {
    let caveats = [
        (reading.skip > 0).then(|| format!("leaves out the text before line {}", reading.skip + 1)),
        reading
            .until
            .map(|line| format!("leaves out the text after line {line}")),
        reading
            .under
            .as_ref()
            .map(|field| format!("leaves out all top-level fields except {field:?}")),
        source
            .format
            .empty_cells()
            .has_unquoted
            .then(|| EMPTY_CELLS.to_owned()),
    ];
    caveats.into_iter().flatten().collect()
}
