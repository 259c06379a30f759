//! A file or stream whose text can be read from its start, as often as it takes to understand it.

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
    /// Lines that are no part of it.
    skip: u64,
    until: Option<u64>,
    sample: Vec<u8>,
}

/// The bytes of a file or stream.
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

    /// One more line is no part of it.
    pub(super) fn skip_line(&mut self) -> io::Result<()> {
        self.skip += 1;
        self.take_sample()
    }

    /// The beginning of the text.
    pub(super) fn sample(&self) -> &[u8] {
        &self.sample
    }

    /// All of it is known; of a stream it may be the beginning.
    pub(super) const fn is_whole(&self) -> bool {
        self.facts.is_whole
    }

    /// It ends as `kv export` ends a TSV file that could be read in another way, too.
    pub(super) const fn is_export(&self) -> bool {
        self.facts.ends_as_export
    }

    /// Keys and values may be any bytes.
    pub(super) fn takes_bytes(&self) -> bool {
        matches!(self.coding, Coding::Bytes | Coding::Export)
    }

    /// Nothing speaks against `kv export`, which ends lines with a line feed and writes UTF-8 without a mark.
    pub(super) fn may_be_export(&self) -> bool {
        let is_marked = self.facts.beginning.starts_with("\u{feff}".as_bytes());
        self.coding == Coding::Utf8 && !is_marked && !self.facts.has_return
    }

    /// What is known of the text.
    pub(super) fn text(&self) -> io::Result<Lines<Text>> {
        self.lines(self.input.look()?)
    }

    /// All of the text. Counts the bytes taken for it.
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

    /// The options that say what was found.
    pub(super) fn options(&self) -> Vec<String> {
        let mut options = vec![format!("--encoding {}", self.coding.name())];
        if self.skip > 0 {
            options.push(format!("--skip {}", self.skip));
        }
        options.extend(self.until.map(|line| format!("--until {line}")));
        options
    }
}

/// Counts what is read.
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
