//! Collects the differences between a sample file and the code, each with its remedy.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use crate::catalog::feature_level::FeatureLevel;
use crate::format_samples::RELEASED_LEVELS;
use crate::format_samples::samples::Sample;

pub(super) struct SampleFile {
    path: String,
    /// The samples that no check has taken yet.
    unchecked: BTreeMap<&'static str, Sample<'static>>,
    pub(super) problems: Vec<String>,
}

impl SampleFile {
    pub(super) fn new(file_name: &str, text: &'static str) -> Self {
        let mut file = Self {
            path: format!("node/core/tests/formats/{file_name}"),
            unchecked: BTreeMap::new(),
            problems: Vec::new(),
        };
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let is_valid = Sample::parse(line).is_some_and(|sample| {
                sample.level <= FeatureLevel::NEWEST
                    && file.unchecked.insert(sample.name, sample).is_none()
            });
            if !is_valid {
                file.problems.push(format!(
                    "{} has a malformed or repeated line: {line}",
                    file.path
                ));
            }
        }
        file
    }

    /// Checks the sample `name` with `verify`. `current` is the rest of the line that today's code
    /// would write after the name.
    pub(super) fn check(
        &mut self,
        name: &str,
        current: &str,
        verify: impl FnOnce(Sample<'_>) -> Result<(), String>,
    ) {
        let line = format!("{} {name} {current}", FeatureLevel::NEWEST);
        let path = &self.path;
        let Some(sample) = self.unchecked.remove(name) else {
            self.problems.push(format!(
                "{name} has no sample. Append this line to {path}:\n{line}"
            ));
            return;
        };
        let Err(difference) = verify(sample) else {
            return;
        };

        self.problems.push(if is_released(&sample) {
            format!(
                "the released format {name} has changed: {difference}\nUndo the change. Add a variant at the end of its enum, or \
                 a new record format, instead."
            )
        } else {
            format!("the unreleased format {name} has changed: {difference}\nReplace its line in {path} with:\n{line}")
        });
    }

    /// Returns all problems, including the samples that nothing checked.
    pub(super) fn into_problems(mut self) -> Vec<String> {
        for name in self.unchecked.keys() {
            self.problems.push(format!(
                "{} has the sample {name}, but the code has no such format. After a rename, change the names in the file, and keep \
                 the bytes.",
                self.path
            ));
        }
        self.problems
    }

    pub(super) fn assert_matches(self) {
        let problems = self.into_problems();
        assert!(problems.is_empty(), "\n{}\n", problems.join("\n\n"));
    }
}

fn is_released(sample: &Sample<'_>) -> bool {
    RELEASED_LEVELS.iter().any(|level| sample.level <= *level)
}

/// Hashes the levels and bytes of the released samples in `text`. Names may change.
pub(super) fn released_digest(text: &str) -> String {
    let mut hasher = blake3::Hasher::new();
    for sample in text.lines().filter_map(Sample::parse).filter(is_released) {
        hasher.update(format!("{} {}\n", sample.level, sample.hex).as_bytes());
    }
    hasher.finalize().to_string()
}

pub(super) fn expect_equal<T: PartialEq + Display + ?Sized>(
    sample: &T,
    found: &T,
) -> Result<(), String> {
    if sample == found {
        return Ok(());
    }
    Err(format!(
        "the sample has\n  {sample}\nbut the code gives\n  {found}"
    ))
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").unwrap();
        hex
    })
}

pub(super) fn from_hex(hex: &str) -> Result<Vec<u8>, String> {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes: Option<_> = (0..hex.len()).step_by(2).map(byte).collect();
    bytes.ok_or_else(|| format!("{hex} is not hexadecimal"))
}

#[test]
fn digest_covers_released_bytes_and_levels_only() {
    let digest = released_digest("11 A 00 a\n");

    assert_eq!(released_digest("11 Renamed 00 b\n999 B 01 b\n"), digest);
    for changed in [
        "11 A 01 a\n",
        "10 A 00 a\n",
        "999 A 00 a\n",
        "11 A 00 a\n11 B 01 b\n",
    ] {
        assert_ne!(released_digest(changed), digest, "{changed}");
    }
}

#[test]
fn malformed_repeated_and_unused_lines_are_reported() {
    let problems =
        SampleFile::new("f", "# comment\n0 A 00\n0 A 00\nB 01\n999 C 02\n").into_problems();

    assert_eq!(problems.len(), 4, "{problems:?}");
}
