//! Counts how often runs have reached each mark of the core, and how often a fault has struck there.

use std::collections::BTreeMap;
use std::fmt;

use meridian_core::marks::Mark;

/// The counts of one run or of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MarkCounts {
    /// The number of runs that have reached each mark.
    pub runs: BTreeMap<Mark, u64>,
    /// The number of times that each mark was reached.
    pub reached: BTreeMap<Mark, u64>,
    /// The number of faults that have struck at each mark.
    pub struck: BTreeMap<Mark, u64>,
}

impl MarkCounts {
    /// Takes the marks that this thread has reached, as those of one run.
    pub fn record_run(&mut self) {
        self.reached = meridian_core::marks::take_counts();
        self.runs = self.reached.keys().map(|mark| (*mark, 1)).collect();
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Self) {
        for mark in Mark::ALL {
            self.add_row(*mark, other.row(*mark));
        }
    }

    /// Returns whether any run has reached `mark`.
    pub fn has_reached(&self, mark: Mark) -> bool {
        self.reached.get(&mark).is_some_and(|count| *count > 0)
    }

    /// Adds up tables that `Display` has written.
    pub fn parse(tables: &str) -> Result<Self, String> {
        let mut counts = Self::default();
        for line in tables.lines() {
            let (mark, row) =
                parse_row(line).ok_or_else(|| format!("not a mark with three counts: {line:?}"))?;
            counts.add_row(mark, row);
        }
        Ok(counts)
    }

    /// Returns one line with the number of runs that have reached each mark, and its strikes in parentheses.
    pub fn summary_line(&self) -> String {
        let entry = |mark: &Mark| {
            let [runs, _, struck] = self.row(*mark);
            format!("{mark:?}={runs}({struck})")
        };
        format!(
            "marks: {}",
            Mark::ALL.iter().map(entry).collect::<Vec<_>>().join(" ")
        )
    }

    fn row(&self, mark: Mark) -> [u64; 3] {
        [&self.runs, &self.reached, &self.struck]
            .map(|column| column.get(&mark).copied().unwrap_or(0))
    }

    fn add_row(&mut self, mark: Mark, row: [u64; 3]) {
        for (column, count) in [&mut self.runs, &mut self.reached, &mut self.struck]
            .into_iter()
            .zip(row)
        {
            *column.entry(mark).or_default() += count;
        }
    }
}

fn parse_row(line: &str) -> Option<(Mark, [u64; 3])> {
    let mut words = line.split_whitespace();
    let name = words.next()?;
    let mark = Mark::ALL.iter().find(|mark| format!("{mark:?}") == name)?;
    let counts: Option<Vec<u64>> = words.map(|word| word.parse().ok()).collect();
    Some((*mark, counts?.try_into().ok()?))
}

/// A table with one line for each mark: its runs, how often it was reached, and its strikes.
impl fmt::Display for MarkCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Mark::ALL.iter().try_for_each(|mark| {
            let [runs, reached, struck] = self.row(*mark);
            writeln!(
                f,
                "{:<28} {runs:>7} {reached:>11} {struck:>7}",
                format!("{mark:?}")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_of_several_swarms_add_up() {
        let mut counts = MarkCounts::default();
        counts.add_row(Mark::MirrorPage, [1, 20, 3]);

        let sum = MarkCounts::parse(&format!("{counts}{counts}")).unwrap();

        assert_eq!(sum.row(Mark::MirrorPage), [2, 40, 6]);
        assert!(sum.has_reached(Mark::MirrorPage) && !sum.has_reached(Mark::TxnBegan));
    }

    #[test]
    fn unknown_mark_or_missing_count_is_rejected() {
        for line in ["Nothing 1 2 3", "MirrorPage 1 2", "MirrorPage 1 2 x"] {
            assert!(MarkCounts::parse(line).is_err(), "{line}");
        }
    }
}
