//! Reads the sample files, whose lines have the form `LEVEL NAME BYTES [DESCRIPTION]`.

use crate::catalog::feature_level::FeatureLevel;

/// The samples of the types that are encoded in postcard.
pub(super) const TYPE_SAMPLES: &str = include_str!("../../tests/formats/types.txt");

/// One line of a sample file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample<'a> {
    /// For an enum variant, the level of the first release that can decode it. Otherwise, the level
    /// of the release that wrote the bytes.
    pub(super) level: FeatureLevel,
    /// The variant or format that the sample pins, such as `Op::Write` or `Catalog.level4`.
    pub(super) name: &'a str,
    /// The bytes, in hexadecimal.
    pub(super) hex: &'a str,
    /// The value that the bytes stand for, with the names of its variants and fields.
    pub(super) description: &'a str,
}

impl<'a> Sample<'a> {
    /// Returns `None` for a comment or a malformed line.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let mut columns = line.splitn(4, ' ');
        Some(Self {
            level: FeatureLevel(columns.next()?.parse().ok()?),
            name: columns.next()?,
            hex: columns.next()?,
            description: columns.next().unwrap_or(""),
        })
    }
}
