//! Decides whether a record may be exported as CSV or TSV. These formats hold only a key and a value, and
//! spreadsheets run some of their cells. No quoting prevents that without changing the data for other readers.

use super::records::Record;
use crate::args::{ExportArgs, ExportFormat};
use crate::human_format;

/// The hazards that stop an export.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableHazards {
    rejects_loss: bool,
    rejects_formulas: bool,
}

impl TableHazards {
    pub(super) const fn new(format: ExportFormat, args: &ExportArgs) -> Self {
        let is_table = matches!(format, ExportFormat::Csv | ExportFormat::Tsv);
        Self {
            rejects_loss: is_table && !args.lossy,
            rejects_formulas: is_table && !args.allow_formulas,
        }
    }

    pub(super) fn check(self, record: &Record) -> Result<(), String> {
        let key = || human_format::escaped(&record.key);
        if self.rejects_loss
            && let Some(lost) = lost_part(record)
        {
            return Err(format!(
                "this format would drop the {lost} of key {}; use --format jsonl to keep all data, or --lossy to export only keys and values",
                key()
            ));
        }
        if self.rejects_formulas && (is_formula(&record.key) || is_formula(&record.value)) {
            return Err(format!(
                "a spreadsheet would run key {} or its value as a formula; use --format jsonl, or --allow-formulas if no spreadsheet \
                 will open the file",
                key()
            ));
        }
        Ok(())
    }
}

const fn lost_part(record: &Record) -> Option<&'static str> {
    if record.fields.is_some() || record.members.is_some() {
        Some("type")
    } else if record.sibling.1 > 1 {
        Some("conflict")
    } else if record.expires_at_ms.is_some() {
        Some("TTL")
    } else {
        None
    }
}

fn is_formula(cell: &[u8]) -> bool {
    let cell = cell.trim_ascii();
    let is_number = || std::str::from_utf8(cell).is_ok_and(|text| text.parse::<f64>().is_ok());
    matches!(cell, [b'=' | b'+' | b'-' | b'@', _, ..]) && !is_number()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_that_a_spreadsheet_runs_are_formulas() {
        for cell in ["=1+1", "@SUM(A1)", "+1+cos(0)", "-2+3", "\t=A1"] {
            assert!(is_formula(cell.as_bytes()), "{cell}");
        }
    }

    #[test]
    fn numbers_and_ordinary_text_are_not_formulas() {
        for cell in ["", "-", "-5", "+1.5e3", "a=b", "ann@example.org"] {
            assert!(!is_formula(cell.as_bytes()), "{cell}");
        }
    }
}
