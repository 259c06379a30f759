//! Determines the character encoding of an import file, from its bytes or from `--encoding`.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::doubt::Doubt;
use super::facts::Facts;
use crate::args::SavedIn;

/// How the bytes of an import file are decoded to text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    Utf8,
    /// No decoding: keys and values may contain arbitrary bytes.
    Bytes,
    /// Like `Bytes`, but a leading byte order mark is also kept as data. Used for TSV files that
    /// end with the `END_OF_EXPORT` marker.
    Export,
    Encoded(&'static Encoding),
}

impl Coding {
    /// Determines the encoding of a file. `requested` is the value of `--encoding`. An error names
    /// the option that resolves the problem.
    pub(super) fn of(facts: &Facts, wanted: Option<SavedIn>) -> Result<Self, Doubt> {
        if facts.ends_as_export && wanted.is_none() {
            return Ok(Self::Export);
        }
        if let Some(marked) = marked(&facts.beginning)? {
            return Ok(marked);
        }
        match wanted {
            Some(SavedIn::Bytes) => return Ok(Self::Bytes),
            Some(SavedIn::Encoding(encoding)) if encoding != UTF_8 => {
                let is_utf_8 = facts.foreign_line.is_none() && facts.has_wide;
                if is_utf_8 && encoding.is_single_byte() {
                    return Err(
                        "the file is UTF-8, which does not match --encoding; omit --encoding"
                            .into(),
                    );
                }
                return Ok(Self::Encoded(encoding));
            }
            Some(SavedIn::Encoding(_)) | None => {}
        }
        if let Some(encoding) = utf_16(&facts.beginning) {
            return Ok(Self::Encoded(encoding));
        }
        match facts.foreign_line {
            None => Ok(Self::Utf8),
            Some(line) => Err(foreign(line, facts)),
        }
    }

    /// Returns the value of `--encoding` that selects this encoding.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Utf8 => UTF_8.name(),
            Self::Bytes | Self::Export => "bytes",
            Self::Encoded(encoding) => encoding.name(),
        }
    }
}

fn marked(beginning: &[u8]) -> Result<Option<Coding>, String> {
    Ok(match beginning {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(
                "the file is UTF-32, which is not supported; convert it to UTF-8".to_owned(),
            );
        }
        [0xff, 0xfe, ..] => Some(Coding::Encoded(UTF_16LE)),
        [0xfe, 0xff, ..] => Some(Coding::Encoded(UTF_16BE)),
        _ => None,
    })
}

fn foreign(line: u64, facts: &Facts) -> Doubt {
    if facts.has_zero {
        let why = "the file contains binary data; export the data as CSV or JSON, or use --encoding bytes to import the bytes unchanged";
        return Doubt::new(why).or(&["--encoding", "bytes"]);
    }
    let likeliest = likeliest(&facts.foreign).name();
    if facts.has_wide {
        let why = format!(
            "the file may mix encodings: line {line} is not valid UTF-8, but other lines are; use --encoding bytes to import the \
             bytes unchanged, or specify the file's encoding, for example --encoding {likeliest}"
        );
        return Doubt::new(why).either("--encoding", &["bytes", likeliest]);
    }
    let why = format!(
        "line {line} is not valid UTF-8; specify the file's encoding, for example --encoding {likeliest}, or use --encoding bytes \
         to import the bytes unchanged"
    );
    Doubt::new(why).either("--encoding", &[likeliest, "windows-1252", "bytes"])
}

/// Guesses the encoding of `text`. The guess is only suggested to the user, and never applied
/// automatically.
fn likeliest(text: &[u8]) -> &'static Encoding {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(text, false);
    detector.guess(None, Utf8Detection::Deny)
}

/// Detects UTF-16 without a byte order mark. Each ASCII character, including every line feed, is
/// then followed (little-endian) or preceded (big-endian) by a zero byte.
fn utf_16(beginning: &[u8]) -> Option<&'static Encoding> {
    match beginning {
        [a, 0, b, 0, ..] if *a > 0 && *b > 0 => return Some(UTF_16LE),
        [0, a, 0, b, ..] if *a > 0 && *b > 0 => return Some(UTF_16BE),
        _ => {}
    }
    let pairs = beginning.as_chunks::<2>().0;
    let letters = |[low, high]: [u8; 2]| match (low, high) {
        (0, _) | (_, b'\n') => None,
        (b'\n', high) => (high == 0).then_some(true),
        (_, _) => Some(false),
    };
    let has_lines = |all: &mut dyn Iterator<Item = [u8; 2]>| {
        let ends = all.map(letters).collect::<Option<Vec<bool>>>();
        ends.is_some_and(|ends| ends.contains(&true))
    };
    if has_lines(&mut pairs.iter().copied()) {
        return Some(UTF_16LE);
    }
    has_lines(&mut pairs.iter().map(|[high, low]| [*low, *high])).then_some(UTF_16BE)
}
