//! Splits text into lines that end with LF, CR or CRLF.

use std::io::{self, BufRead};

use super::entry::RECORD_BYTES_MAX;

/// A line reader that tracks the line number.
pub(super) struct Lines<R> {
    text: R,
    number: u64,
    last: Option<u64>,
}

impl<R: BufRead> Lines<R> {
    pub(super) const fn new(text: R) -> Self {
        Self {
            text,
            number: 0,
            last: None,
        }
    }

    /// Makes the reader stop after line number `last`, if given.
    pub(super) const fn end_at(&mut self, last: Option<u64>) {
        self.last = last;
    }

    /// Returns the 1-based number of the last line that was read.
    pub(super) const fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn into_text(self) -> R {
        self.text
    }

    /// Skips the next `lines` lines.
    pub(super) fn skip(&mut self, lines: u64) -> io::Result<()> {
        let mut line = Vec::new();
        for _ in 0..lines {
            line.clear();
            if self.read(&mut line)?.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Appends the next line to `into`, and returns its terminator. The terminator is empty if the
    /// last line has none. Returns `None` if there are no more lines.
    pub(super) fn read(&mut self, into: &mut Vec<u8>) -> io::Result<Option<&'static [u8]>> {
        if self.last.is_some_and(|last| self.number >= last) {
            return Ok(None);
        }
        let mut has_begun = false;
        loop {
            let available = self.text.fill_buf()?;
            if available.is_empty() {
                self.number += u64::from(has_begun);
                return Ok(has_begun.then_some(b""));
            }
            has_begun = true;
            let end = available.iter().position(|byte| b"\r\n".contains(byte));
            let part = available.get(..end.unwrap_or(available.len()));
            let part = part.unwrap_or_default();
            if into.len() + part.len() > RECORD_BYTES_MAX {
                return Err(self.too_long());
            }
            into.extend_from_slice(part);
            let ended_by = end.and_then(|end| available.get(end)).copied();
            let taken = part.len() + usize::from(end.is_some());
            self.text.consume(taken);
            if let Some(byte) = ended_by {
                let ending = self.ending(byte)?;
                self.number += 1;
                return Ok(Some(ending));
            }
        }
    }

    /// Returns the line terminator that starts with `byte`. A CR that is followed by an LF is a
    /// single terminator, and the LF is consumed.
    fn ending(&mut self, byte: u8) -> io::Result<&'static [u8]> {
        if byte == b'\n' {
            return Ok(b"\n");
        }
        if self.text.fill_buf()?.first() == Some(&b'\n') {
            self.text.consume(1);
            return Ok(b"\r\n");
        }
        Ok(b"\r")
    }

    fn too_long(&self) -> io::Error {
        let (line, most) = (self.number + 1, RECORD_BYTES_MAX >> 20);
        io::Error::other(format!(
            "line {line}: the record exceeds the limit of {most} MiB; check for a missing closing quote"
        ))
    }
}

/// Counts the lines of a text that arrives in chunks, using the same terminators as [`Lines`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LineCount {
    ended: u64,
    is_after_return: bool,
}

impl LineCount {
    pub(super) fn take(&mut self, part: &[u8]) {
        for byte in part {
            let is_end = *byte == b'\r' || (*byte == b'\n' && !self.is_after_return);
            self.ended += u64::from(is_end);
            self.is_after_return = *byte == b'\r';
        }
    }

    /// Returns the 1-based number of the line that contains the next byte.
    pub(super) const fn number(self) -> u64 {
        self.ended + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_line_ends_count_alike() {
        let text = b"a\nb\rc\r\n\r\nd".as_slice();
        let mut lines = Lines::new(text);
        let mut found = Vec::new();
        let mut line = Vec::new();
        while let Some(ending) = lines.read(&mut line).unwrap() {
            found.push((lines.number(), std::mem::take(&mut line), ending));
        }
        let expected: [(u64, Vec<u8>, &[u8]); 5] = [
            (1, b"a".to_vec(), b"\n"),
            (2, b"b".to_vec(), b"\r"),
            (3, b"c".to_vec(), b"\r\n"),
            (4, Vec::new(), b"\r\n"),
            (5, b"d".to_vec(), b""),
        ];
        assert_eq!(found, expected);
        let mut count = LineCount::default();
        for part in text.chunks(1) {
            count.take(part);
        }
        assert_eq!(count.number(), 5);
    }

    #[test]
    fn a_line_without_an_end_is_refused_before_it_fills_the_memory() {
        let endless = vec![b'x'; RECORD_BYTES_MAX + 1];
        let read = Lines::new(endless.as_slice()).read(&mut Vec::new());
        assert!(read.unwrap_err().to_string().contains("line 1"));
    }
}
