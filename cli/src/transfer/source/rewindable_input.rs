//! A file or stream whose decoded text can be read from the start repeatedly, as format detection
//! and validation require.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::byte_stats::ByteStats;
use super::decode::{TextReader, decode_text, decompress};
use super::encoding::TextEncoding;
use super::field_mapping::Rules;
use super::input::{ByteReader, RawInput, is_end_of_buffer};
use super::lines::LineReader;
use super::options::{SourceError, SourceOptions};
use super::{json, magic_bytes};

const SAMPLE_BYTES: u64 = 64 << 10;

pub(super) struct RewindableInput {
    input: Arc<RawInput>,
    stats: ByteStats,
    encoding: TextEncoding,
    /// The number of leading lines to skip.
    skip: u64,
    until: Option<u64>,
    sample: Vec<u8>,
}

/// Opens the file or stream at `path` for import, without decoding it.
///
/// A stream is normally buffered until it ends. If it pauses, the import starts early provided that
/// a full line has arrived, and that either `--format` was given or the first line is a JSON
/// record.
pub(super) fn open_input(
    path: &Path,
    options: &SourceOptions,
) -> Result<Arc<RawInput>, SourceError> {
    let rules = Rules::from_args(&options.reading);
    let has_format = options.reading.format.is_some();
    let can_start = |buffered: &[u8]| {
        let has_line = buffered.contains(&b'\n');
        has_line && (has_format || json::starts_with_record(buffered, &rules))
    };
    Ok(Arc::new(RawInput::open(path, can_start)?))
}

impl RewindableInput {
    pub(super) fn open(input: Arc<RawInput>, options: &SourceOptions) -> Result<Self, SourceError> {
        let stats = ByteStats::scan(decompress(input.peek()?)?)?;
        if !stats.has_export_marker
            && options.reading.encoding.is_none()
            && let Some(description) = magic_bytes::describe_unsupported(&stats)
        {
            return Err(SourceError::Ambiguous(
                format!("the file is {description}").into(),
            ));
        }
        let encoding = TextEncoding::detect(&stats, options.reading.encoding)
            .map_err(SourceError::Ambiguous)?;
        let mut rewindable = Self {
            input,
            stats,
            encoding,
            skip: options.reading.skip,
            until: options.reading.until,
            sample: Vec::new(),
        };
        rewindable.refresh_sample()?;
        Ok(rewindable)
    }

    fn refresh_sample(&mut self) -> io::Result<()> {
        let mut sample = Vec::new();
        let text = self.peek_lines()?.into_text();
        match text.take(SAMPLE_BYTES).read_to_end(&mut sample) {
            Err(error) if !is_end_of_buffer(&error) => return Err(error),
            Ok(_) | Err(_) => {}
        }
        self.sample = sample;
        Ok(())
    }

    /// Skips one more line at the start of the input, and rereads the text sample that format
    /// detection uses.
    pub(super) fn skip_line(&mut self) -> io::Result<()> {
        self.skip += 1;
        self.refresh_sample()
    }

    /// Returns the first `SAMPLE_BYTES` of the decoded text, or all of it if it is shorter, for
    /// format detection.
    pub(super) fn sample(&self) -> &[u8] {
        &self.sample
    }

    /// Returns whether the entire input is available. False if only the beginning of a stream is
    /// buffered.
    pub(super) const fn is_complete(&self) -> bool {
        self.stats.is_complete
    }

    /// Returns whether the input ends with the form feed that `kv export` appends to a TSV file
    /// whose format could otherwise be misdetected.
    pub(super) const fn has_export_marker(&self) -> bool {
        self.stats.has_export_marker
    }

    /// Returns whether keys and values may contain arbitrary bytes instead of only UTF-8.
    pub(super) fn allows_binary(&self) -> bool {
        matches!(self.encoding, TextEncoding::Bytes | TextEncoding::Export)
    }

    /// Returns whether `kv export` could have written the input. Exports use LF line endings and
    /// UTF-8 without a byte order mark.
    pub(super) fn may_be_export(&self) -> bool {
        let has_bom = self.stats.prefix.starts_with("\u{feff}".as_bytes());
        self.encoding == TextEncoding::Utf8 && !has_bom && !self.stats.has_cr
    }

    /// Returns a line reader over the text that is available so far, without consuming the input.
    pub(super) fn peek_lines(&self) -> io::Result<LineReader<TextReader>> {
        self.decode_lines(self.input.peek()?)
    }

    /// Consumes the input, and returns a line reader over the entire text. The reader adds the
    /// number of raw bytes that it reads to `read`.
    pub(super) fn into_lines(self, read: Arc<AtomicU64>) -> io::Result<LineReader<TextReader>> {
        let bytes = self.input.read_all()?;
        self.decode_lines(Box::new(CountingReader { bytes, read }))
    }

    fn decode_lines(&self, bytes: ByteReader) -> io::Result<LineReader<TextReader>> {
        let mut lines = LineReader::new(decode_text(decompress(bytes)?, self.encoding)?);
        lines.skip(self.skip)?;
        lines.end_at(self.until);
        Ok(lines)
    }

    /// Returns the command-line options that select the detected encoding and the range of lines.
    pub(super) fn options(&self) -> Vec<String> {
        let mut options = vec![format!("--encoding {}", self.encoding.name())];
        if self.skip > 0 {
            options.push(format!("--skip {}", self.skip));
        }
        options.extend(self.until.map(|line| format!("--until {line}")));
        options
    }
}

/// A reader that adds the number of bytes read to a shared counter.
struct CountingReader {
    bytes: ByteReader,
    read: Arc<AtomicU64>,
}

impl Read for CountingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.bytes.read(buffer)?;
        let added = u64::try_from(read).unwrap_or(0);
        self.read.fetch_add(added, Ordering::Relaxed);
        Ok(read)
    }
}
