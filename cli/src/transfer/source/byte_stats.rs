//! The first pass over an import file, which collects statistics about its bytes before they are
//! decoded as text.

use std::io::{self, Read};

use super::input::is_end_of_buffer;
use super::lines::LineCounter;

const CHUNK_BYTES: usize = 256 << 10;
/// Number of bytes from the start of the file that are kept for detecting its type and encoding.
const PREFIX_BYTES: usize = 64 << 10;

/// The marker that `kv export` appends to a TSV file that would otherwise be ambiguous. It is a
/// form feed (a page break after the last line), which other programs treat as whitespace and not
/// as an additional line.
pub(in crate::transfer) const END_OF_EXPORT: u8 = b'\x0c';

/// The properties of a file's bytes that determine its type and encoding.
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub(super) struct ByteStats {
    pub(super) prefix: Vec<u8>,
    /// The number of the first line that is not valid UTF-8.
    pub(super) non_utf8_line: Option<u64>,
    /// Up to `PREFIX_BYTES` bytes starting at the first line that is not valid UTF-8, for guessing
    /// the encoding.
    pub(super) non_utf8_sample: Vec<u8>,
    /// Whether the file contains a valid multi-byte UTF-8 character.
    pub(super) has_multibyte: bool,
    pub(super) has_nul: bool,
    pub(super) has_cr: bool,
    /// Whether the file ends with `END_OF_EXPORT`, the byte that identifies a TSV file as written
    /// by `kv export`.
    pub(super) has_export_marker: bool,
    /// Whether the statistics cover the entire input. False if only the beginning of a stream was
    /// available.
    pub(super) is_complete: bool,
}

impl ByteStats {
    pub(super) fn scan(mut bytes: impl Read) -> io::Result<Self> {
        let mut scanner = ByteScanner::default();
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            match bytes.read(&mut chunk) {
                Ok(0) => {
                    scanner.stats.is_complete = true;
                    return Ok(scanner.finish());
                }
                Ok(read) => scanner.feed(chunk.get(..read).unwrap_or_default()),
                Err(error) if is_end_of_buffer(&error) => return Ok(scanner.finish()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

#[derive(Default)]
struct ByteScanner {
    stats: ByteStats,
    lines: LineCounter,
    /// Trailing bytes of the previous chunk that may be the start of a multi-byte character.
    pending: Vec<u8>,
    /// The last four bytes read, for detecting the `END_OF_EXPORT` byte that `kv export` may append
    /// to a TSV file.
    tail: Vec<u8>,
}

impl ByteScanner {
    fn feed(&mut self, chunk: &[u8]) {
        let stats = &mut self.stats;
        let capacity = PREFIX_BYTES.saturating_sub(stats.prefix.len());
        stats.prefix.extend(chunk.iter().take(capacity));
        stats.has_nul |= chunk.contains(&0);
        stats.has_cr |= chunk.contains(&b'\r');
        self.tail.extend_from_slice(
            chunk
                .get(chunk.len().saturating_sub(4)..)
                .unwrap_or_default(),
        );
        self.tail.drain(..self.tail.len().saturating_sub(4));
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(chunk);
        self.check_utf8(&pending);
    }

    fn check_utf8(&mut self, mut rest: &[u8]) {
        while let Err(error) = std::str::from_utf8(rest) {
            let (text, remainder) = rest.split_at(error.valid_up_to());
            self.add_valid_text(text);
            let Some(length) = error.error_len() else {
                self.pending = remainder.to_vec();
                return;
            };
            if self.stats.non_utf8_line.is_none() {
                self.stats.non_utf8_line = Some(self.lines.number());
                let line_start = text
                    .rsplit(|byte| *byte == b'\n')
                    .next()
                    .unwrap_or_default();
                let sample = line_start.iter().chain(remainder).take(PREFIX_BYTES);
                self.stats.non_utf8_sample = sample.copied().collect();
            }
            let (invalid, remainder) = remainder.split_at(length);
            self.lines.feed(invalid);
            rest = remainder;
        }
        self.add_valid_text(rest);
    }

    fn add_valid_text(&mut self, text: &[u8]) {
        self.stats.has_multibyte |= !text.is_ascii();
        self.lines.feed(text);
    }

    fn finish(mut self) -> ByteStats {
        if self.stats.is_complete && !self.pending.is_empty() {
            self.stats.non_utf8_line.get_or_insert(self.lines.number());
        }
        let markers: [&[u8]; 3] = [b"\n\x0c", b"\n\x0c\n", b"\n\x0c\r\n"];
        self.stats.has_export_marker =
            self.stats.is_complete && markers.iter().any(|end| self.tail.ends_with(end));
        self.stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns one byte per call.
    struct OneByteReader<'a>(&'a [u8]);

    impl Read for OneByteReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let one = buffer.len().min(1);
            self.0.read(&mut buffer[..one])
        }
    }

    #[test]
    fn multibyte_characters_may_span_chunks() {
        for text in ["a\n\u{e4}\u{20ac}\u{1f600}\n", "plain\r\n"] {
            let stats = ByteStats::scan(OneByteReader(text.as_bytes())).unwrap();
            assert_eq!(stats.non_utf8_line, None, "{text:?}");
            assert_eq!(stats.has_multibyte, !text.is_ascii());
            assert!(stats.is_complete && stats.prefix == text.as_bytes());
        }
    }

    #[test]
    fn first_line_with_invalid_utf8_is_recorded() {
        for text in [
            b"a\r\nb\r\xfc\n".as_slice(),
            b"a\nb\n\xfc",
            b"a\nb\n\xe2\x82",
        ] {
            assert_eq!(
                ByteStats::scan(OneByteReader(text)).unwrap().non_utf8_line,
                Some(3)
            );
        }
    }

    #[test]
    fn export_marker_is_detected_after_an_editor_changes_line_endings() {
        for (text, is_export) in [
            ("a\t1\n\x0c", true),
            ("a\t1\n\x0c\n", true),
            ("a\t1\r\n\x0c\r\n", true),
            ("a\t1\n", false),
            ("a\t1\x0c", false),
            ("a\t1\n\x0cb\t2\n", false),
        ] {
            let stats = ByteStats::scan(text.as_bytes()).unwrap();
            assert_eq!(stats.has_export_marker, is_export, "{text:?}");
        }
    }
}
