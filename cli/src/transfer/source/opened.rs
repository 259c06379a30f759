//! A file or stream whose decoded text can be read from the start repeatedly, as format detection
//! and validation require.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::coding::Coding;
use super::facts::Facts;
use super::input::{Input, Raw, is_beyond};
use super::lines::Lines;
use super::rules::Rules;
use super::text::{Text, decoded, unpacked};
use super::wanted::{Refusal, Wanted};
use super::{json, kind};

const SAMPLE_BYTES: u64 = 64 << 10;

pub(super) struct Opened {
    input: Arc<Input>,
    facts: Facts,
    coding: Coding,
    /// The number of leading lines to skip.
    skip: u64,
    until: Option<u64>,
    sample: Vec<u8>,
}

/// Opens the raw input at `path`. If a stream pauses, the import starts early provided that a full
/// line has arrived, and that either `--format` was given or the first line is a JSON record.
pub(super) fn input(path: &Path, wanted: &Wanted) -> Result<Arc<Input>, Refusal> {
    let rules = Rules::of(&wanted.reading);
    let is_told = wanted.reading.format.is_some();
    let may_begin = |kept: &[u8]| {
        let has_line = kept.contains(&b'\n');
        has_line && (is_told || json::begins_with_record(kept, &rules))
    };
    Ok(Arc::new(Input::open(path, may_begin)?))
}

impl Opened {
    pub(super) fn open(input: Arc<Input>, wanted: &Wanted) -> Result<Self, Refusal> {
        let facts = Facts::of(unpacked(input.look()?)?)?;
        if !facts.ends_as_export
            && wanted.reading.encoding.is_none()
            && let Some(what) = kind::told(&facts)
        {
            return Err(Refusal::Unclear(format!("the file is {what}").into()));
        }
        let coding = Coding::of(&facts, wanted.reading.encoding).map_err(Refusal::Unclear)?;
        let mut opened = Self {
            input,
            facts,
            coding,
            skip: wanted.reading.skip,
            until: wanted.reading.until,
            sample: Vec::new(),
        };
        opened.take_sample()?;
        Ok(opened)
    }

    fn take_sample(&mut self) -> io::Result<()> {
        let mut sample = Vec::new();
        let text = self.text()?.into_text();
        match text.take(SAMPLE_BYTES).read_to_end(&mut sample) {
            Err(error) if !is_beyond(&error) => return Err(error),
            Ok(_) | Err(_) => {}
        }
        self.sample = sample;
        Ok(())
    }

    /// Skips one more leading line, and refreshes the sample.
    pub(super) fn skip_line(&mut self) -> io::Result<()> {
        self.skip += 1;
        self.take_sample()
    }

    /// Returns the beginning of the decoded text, up to `SAMPLE_BYTES`.
    pub(super) fn sample(&self) -> &[u8] {
        &self.sample
    }

    /// Returns whether the entire input is available. False if only the beginning of a stream is
    /// buffered.
    pub(super) const fn is_whole(&self) -> bool {
        self.facts.is_whole
    }

    /// Returns whether the input ends with the marker that `kv export` appends to an otherwise
    /// ambiguous TSV file.
    pub(super) const fn is_export(&self) -> bool {
        self.facts.ends_as_export
    }

    /// Returns whether keys and values may contain arbitrary bytes instead of only UTF-8.
    pub(super) fn takes_bytes(&self) -> bool {
        matches!(self.coding, Coding::Bytes | Coding::Export)
    }

    /// Returns whether `kv export` could have written the input. Exports use LF line endings and
    /// UTF-8 without a byte order mark.
    pub(super) fn may_be_export(&self) -> bool {
        let is_marked = self.facts.beginning.starts_with("\u{feff}".as_bytes());
        self.coding == Coding::Utf8 && !is_marked && !self.facts.has_return
    }

    /// Returns a line reader over the text that is available so far, without consuming the input.
    pub(super) fn text(&self) -> io::Result<Lines<Text>> {
        self.lines(self.input.look()?)
    }

    /// Consumes the input, and returns a line reader over the entire text. The reader adds the
    /// number of raw bytes that it reads to `read`.
    pub(super) fn take(self, read: Arc<AtomicU64>) -> io::Result<Lines<Text>> {
        let bytes = self.input.take()?;
        self.lines(Box::new(Counted { bytes, read }))
    }

    fn lines(&self, bytes: Raw) -> io::Result<Lines<Text>> {
        let mut lines = Lines::new(decoded(unpacked(bytes)?, self.coding)?);
        lines.skip(self.skip)?;
        lines.end_at(self.until);
        Ok(lines)
    }

    /// Returns the command-line options that select the detected encoding and the range of lines.
    pub(super) fn options(&self) -> Vec<String> {
        let mut options = vec![format!("--encoding {}", self.coding.name())];
        if self.skip > 0 {
            options.push(format!("--skip {}", self.skip));
        }
        options.extend(self.until.map(|line| format!("--until {line}")));
        options
    }
}

/// A reader that adds the number of bytes read to a shared counter.
struct Counted {
    bytes: Raw,
    read: Arc<AtomicU64>,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.bytes.read(buffer)?;
        let added = u64::try_from(read).unwrap_or(0);
        self.read.fetch_add(added, Ordering::Relaxed);
        Ok(read)
    }
}
