//! The first pass over an import file, which collects statistics about its bytes before they are
//! decoded as text.

use std::io::{self, Read};

use super::input::is_beyond;
use super::lines::LineCount;

const PART_BYTES: usize = 256 << 10;
/// Number of bytes from the start of the file that are kept for detecting its type and encoding.
const BEGINNING_BYTES: usize = 64 << 10;

/// The marker that `kv export` appends to a TSV file that would otherwise be ambiguous. It is a
/// form feed (a page break after the last line), which other programs treat as whitespace and not
/// as an additional line.
pub(in crate::transfer) const END_OF_EXPORT: u8 = b'\x0c';

/// The properties of a file's bytes that determine its type and encoding.
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) beginning: Vec<u8>,
    /// The number of the first line that is not valid UTF-8.
    pub(super) foreign_line: Option<u64>,
    /// Up to `PREFIX_BYTES` bytes starting at the first line that is not valid UTF-8, for guessing
    /// the encoding.
    pub(super) foreign: Vec<u8>,
    /// Whether the file contains a valid multi-byte UTF-8 character.
    pub(super) has_wide: bool,
    pub(super) has_zero: bool,
    pub(super) has_return: bool,
    /// Whether the file ends with the `END_OF_EXPORT` marker.
    pub(super) ends_as_export: bool,
    /// Whether the pass reached the end of the input. False if only the beginning of a stream was
    /// available.
    pub(super) is_whole: bool,
}

impl Facts {
    pub(super) fn of(mut bytes: impl Read) -> io::Result<Self> {
        let mut pass = Pass::default();
        let mut part = vec![0; PART_BYTES];
        loop {
            match bytes.read(&mut part) {
                Ok(0) => {
                    pass.facts.is_whole = true;
                    return Ok(pass.end());
                }
                Ok(read) => pass.take(part.get(..read).unwrap_or_default()),
                Err(error) if is_beyond(&error) => return Ok(pass.end()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

#[derive(Default)]
struct Pass {
    facts: Facts,
    lines: LineCount,
    /// Trailing bytes of the previous chunk that may be the start of a multi-byte character.
    pending: Vec<u8>,
    /// The last four bytes read, for detecting the end marker.
    last: Vec<u8>,
}

impl Pass {
    fn take(&mut self, part: &[u8]) {
        let facts = &mut self.facts;
        let room = BEGINNING_BYTES.saturating_sub(facts.beginning.len());
        facts.beginning.extend(part.iter().take(room));
        facts.has_zero |= part.contains(&0);
        facts.has_return |= part.contains(&b'\r');
        self.last
            .extend_from_slice(part.get(part.len().saturating_sub(4)..).unwrap_or_default());
        self.last.drain(..self.last.len().saturating_sub(4));
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(part);
        self.letters(&pending);
    }

    fn letters(&mut self, mut rest: &[u8]) {
        while let Err(error) = std::str::from_utf8(rest) {
            let (text, others) = rest.split_at(error.valid_up_to());
            self.text(text);
            let Some(length) = error.error_len() else {
                self.pending = others.to_vec();
                return;
            };
            if self.facts.foreign_line.is_none() {
                self.facts.foreign_line = Some(self.lines.number());
                let begun = text
                    .rsplit(|byte| *byte == b'\n')
                    .next()
                    .unwrap_or_default();
                let from_there = begun.iter().chain(others).take(BEGINNING_BYTES);
                self.facts.foreign = from_there.copied().collect();
            }
            let (foreign, others) = others.split_at(length);
            self.lines.take(foreign);
            rest = others;
        }
        self.text(rest);
    }

    fn text(&mut self, text: &[u8]) {
        self.facts.has_wide |= !text.is_ascii();
        self.lines.take(text);
    }

    fn end(mut self) -> Facts {
        if self.facts.is_whole && !self.pending.is_empty() {
            self.facts.foreign_line.get_or_insert(self.lines.number());
        }
        let ends: [&[u8]; 3] = [b"\n\x0c", b"\n\x0c\n", b"\n\x0c\r\n"];
        self.facts.ends_as_export =
            self.facts.is_whole && ends.iter().any(|end| self.last.ends_with(end));
        self.facts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns one byte per call.
    struct Slow<'a>(&'a [u8]);

    impl Read for Slow<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let one = buffer.len().min(1);
            self.0.read(&mut buffer[..one])
        }
    }

    #[test]
    fn letters_are_whole_however_the_bytes_arrive() {
        for text in ["a\n\u{e4}\u{20ac}\u{1f600}\n", "plain\r\n"] {
            let facts = Facts::of(Slow(text.as_bytes())).unwrap();
            assert_eq!(facts.foreign_line, None, "{text:?}");
            assert_eq!(facts.has_wide, !text.is_ascii());
            assert!(facts.is_whole && facts.beginning == text.as_bytes());
        }
    }

    #[test]
    fn the_first_line_that_is_not_utf_8_is_known() {
        for text in [
            b"a\r\nb\r\xfc\n".as_slice(),
            b"a\nb\n\xfc",
            b"a\nb\n\xe2\x82",
        ] {
            assert_eq!(Facts::of(Slow(text)).unwrap().foreign_line, Some(3));
        }
    }

    #[test]
    fn an_export_is_known_by_its_end_even_after_an_editor_has_saved_it() {
        for (text, is_export) in [
            ("a\t1\n\x0c", true),
            ("a\t1\n\x0c\n", true),
            ("a\t1\r\n\x0c\r\n", true),
            ("a\t1\n", false),
            ("a\t1\x0c", false),
            ("a\t1\n\x0cb\t2\n", false),
        ] {
            let facts = Facts::of(text.as_bytes()).unwrap();
            assert_eq!(facts.ends_as_export, is_export, "{text:?}");
        }
    }
}
