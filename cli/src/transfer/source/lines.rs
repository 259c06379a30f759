//! Splits text into lines that end with LF, CR or CRLF.

use std::io::{self, BufRead};

use super::parsed_entry::RECORD_BYTES_MAX;

/// A line reader that tracks the line number.
pub(super) struct LineReader<R> {
    text: R,
    number: u64,
    last_line: Option<u64>,
}

impl<R: BufRead> LineReader<R> {
    pub(super) const fn new(text: R) -> Self {
        Self {
            text,
            number: 0,
            last_line: None,
        }
    }

    /// Makes the reader stop after line number `last`, if given.
    pub(super) const fn end_at(&mut self, last: Option<u64>) {
        self.last_line = last;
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

    /// Appends the next line to `into`, and returns its line ending (LF, CR or CRLF), which is
    /// empty if the last line has none. Returns `None` if there are no more lines.
    pub(super) fn read(&mut self, into: &mut Vec<u8>) -> io::Result<Option<&'static [u8]>> {
        if self.last_line.is_some_and(|last| self.number >= last) {
            return Ok(None);
        }
        let mut has_data = false;
        loop {
            let available = self.text.fill_buf()?;
            if available.is_empty() {
                self.number += u64::from(has_data);
                return Ok(has_data.then_some(b""));
            }
            has_data = true;
            let end = memchr::memchr2(b'\r', b'\n', available);
            let chunk = available.get(..end.unwrap_or(available.len()));
            let chunk = chunk.unwrap_or_default();
            if into.len() + chunk.len() > RECORD_BYTES_MAX {
                return Err(self.too_long_error());
            }
            into.extend_from_slice(chunk);
            let ended_by = end.and_then(|end| available.get(end)).copied();
            let consumed = chunk.len() + usize::from(end.is_some());
            self.text.consume(consumed);
            if let Some(byte) = ended_by {
                let terminator = self.read_terminator(byte)?;
                self.number += 1;
                return Ok(Some(terminator));
            }
        }
    }

    /// Returns the line terminator that starts with `byte`. A CR that is followed by an LF is a
    /// single terminator, and the LF is consumed.
    fn read_terminator(&mut self, byte: u8) -> io::Result<&'static [u8]> {
        if byte == b'\n' {
            return Ok(b"\n");
        }
        if self.text.fill_buf()?.first() == Some(&b'\n') {
            self.text.consume(1);
            return Ok(b"\r\n");
        }
        Ok(b"\r")
    }

    fn too_long_error(&self) -> io::Error {
        let (line, limit_mib) = (self.number + 1, RECORD_BYTES_MAX >> 20);
        io::Error::other(format!(
            "line {line}: the record exceeds the limit of {limit_mib} MiB; check for a missing closing quote"
        ))
    }
}

/// Counts the lines of a text that arrives in chunks, using the same terminators as [`Lines`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LineCounter {
    completed: u64,
    is_after_cr: bool,
}

impl LineCounter {
    pub(super) fn feed(&mut self, chunk: &[u8]) {
        for at in memchr::memchr2_iter(b'\r', b'\n', chunk) {
            let (before, rest) = chunk.split_at(at);
            let is_after_cr = before
                .last()
                .map_or(self.is_after_cr, |byte| *byte == b'\r');
            self.completed += u64::from(rest.starts_with(b"\r") || !is_after_cr);
        }
        self.is_after_cr = chunk.last().map_or(self.is_after_cr, |byte| *byte == b'\r');
    }

    /// Returns the 1-based number of the line that contains the next byte.
    pub(super) const fn number(self) -> u64 {
        self.completed + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lf_cr_and_crlf_each_end_one_line() {
        let text = b"a\nb\rc\r\n\r\nd".as_slice();
        let mut lines = LineReader::new(text);
        let mut found = Vec::new();
        let mut line = Vec::new();
        while let Some(terminator) = lines.read(&mut line).unwrap() {
            found.push((lines.number(), std::mem::take(&mut line), terminator));
        }
        let expected: [(u64, Vec<u8>, &[u8]); 5] = [
            (1, b"a".to_vec(), b"\n"),
            (2, b"b".to_vec(), b"\r"),
            (3, b"c".to_vec(), b"\r\n"),
            (4, Vec::new(), b"\r\n"),
            (5, b"d".to_vec(), b""),
        ];
        assert_eq!(found, expected);
        let mut counter = LineCounter::default();
        for chunk in text.chunks(1) {
            counter.feed(chunk);
        }
        assert_eq!(counter.number(), 5);
    }

    #[test]
    fn oversized_line_is_rejected_before_it_exhausts_memory() {
        let endless = vec![b'x'; RECORD_BYTES_MAX + 1];
        let read = LineReader::new(endless.as_slice()).read(&mut Vec::new());
        assert!(read.unwrap_err().to_string().contains("line 1"));
    }
}
