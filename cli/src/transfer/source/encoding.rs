//! Determines the character encoding of an import file, from its bytes or from `--encoding`.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::ambiguous_format::Ambiguity;
use super::byte_stats::ByteStats;
use crate::args::InputEncoding;

/// How the bytes of an import file are decoded to text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextEncoding {
    Utf8,
    /// No decoding: keys and values may contain arbitrary bytes.
    Bytes,
    /// Like `Bytes`, but a leading byte order mark is also kept as data. Used for TSV files from
    /// `kv export` that end with its end marker (`END_OF_EXPORT`).
    Export,
    Encoded(&'static Encoding),
}

impl TextEncoding {
    /// Determines the encoding of an import file. `requested` is the value of `--encoding`. On
    /// failure, the error states which command-line option to pass or omit.
    pub(super) fn detect(
        stats: &ByteStats,
        requested: Option<InputEncoding>,
    ) -> Result<Self, Ambiguity> {
        if stats.has_export_marker && requested.is_none() {
            return Ok(Self::Export);
        }
        if let Some(marked) = detect_bom(&stats.prefix)? {
            return Ok(marked);
        }
        match requested {
            Some(InputEncoding::Bytes) => return Ok(Self::Bytes),
            Some(InputEncoding::Encoding(encoding)) if encoding != UTF_8 => {
                let is_utf_8 = stats.non_utf8_line.is_none() && stats.has_multibyte;
                if is_utf_8 && encoding.is_single_byte() {
                    return Err(
                        "the file is UTF-8, which does not match --encoding; omit --encoding"
                            .into(),
                    );
                }
                return Ok(Self::Encoded(encoding));
            }
            Some(InputEncoding::Encoding(_)) | None => {}
        }
        if let Some(encoding) = detect_utf16(&stats.prefix) {
            return Ok(Self::Encoded(encoding));
        }
        match stats.non_utf8_line {
            None => Ok(Self::Utf8),
            Some(line) => Err(invalid_utf8_error(line, stats)),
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

fn detect_bom(prefix: &[u8]) -> Result<Option<TextEncoding>, String> {
    Ok(match prefix {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(
                "the file is UTF-32, which is not supported; convert it to UTF-8".to_owned(),
            );
        }
        [0xff, 0xfe, ..] => Some(TextEncoding::Encoded(UTF_16LE)),
        [0xfe, 0xff, ..] => Some(TextEncoding::Encoded(UTF_16BE)),
        _ => None,
    })
}

fn invalid_utf8_error(line: u64, stats: &ByteStats) -> Ambiguity {
    if stats.has_nul {
        let message = "the file contains binary data; export the data as CSV or JSON, or use --encoding bytes to import the bytes unchanged";
        return Ambiguity::new(message).or(&["--encoding", "bytes"]);
    }
    let likeliest = guess_encoding(&stats.non_utf8_sample).name();
    if stats.has_multibyte {
        let message = format!(
            "the file may mix encodings: line {line} is not valid UTF-8, but other lines are; use --encoding bytes to import the \
             bytes unchanged, or specify the file's encoding, for example --encoding {likeliest}"
        );
        return Ambiguity::new(message).or_each("--encoding", &["bytes", likeliest]);
    }
    let message = format!(
        "line {line} is not valid UTF-8; specify the file's encoding, for example --encoding {likeliest}, or use --encoding bytes \
         to import the bytes unchanged"
    );
    Ambiguity::new(message).or_each("--encoding", &[likeliest, "windows-1252", "bytes"])
}

/// Guesses the encoding of `text`. The guess is only suggested to the user, and never applied
/// automatically.
fn guess_encoding(text: &[u8]) -> &'static Encoding {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(text, false);
    detector.guess(None, Utf8Detection::Deny)
}

/// Detects UTF-16 without a byte order mark. Each ASCII character, including every line feed, is
/// then followed (little-endian) or preceded (big-endian) by a zero byte.
fn detect_utf16(prefix: &[u8]) -> Option<&'static Encoding> {
    match prefix {
        [a, 0, b, 0, ..] if *a > 0 && *b > 0 => return Some(UTF_16LE),
        [0, a, 0, b, ..] if *a > 0 && *b > 0 => return Some(UTF_16BE),
        _ => {}
    }
    let pairs = prefix.as_chunks::<2>().0;
    let classify_unit = |[low, high]: [u8; 2]| match (low, high) {
        (0, _) | (_, b'\n') => None,
        (b'\n', high) => (high == 0).then_some(true),
        (_, _) => Some(false),
    };
    let has_lines = |units: &mut dyn Iterator<Item = [u8; 2]>| {
        let line_feeds = units.map(classify_unit).collect::<Option<Vec<bool>>>();
        line_feeds.is_some_and(|line_feeds| line_feeds.contains(&true))
    };
    if has_lines(&mut pairs.iter().copied()) {
        return Some(UTF_16LE);
    }
    has_lines(&mut pairs.iter().map(|[high, low]| [*low, *high])).then_some(UTF_16BE)
}
