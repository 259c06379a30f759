//! Converts the raw input to UTF-8 text: decompresses gzip, removes the byte order mark, and
//! transcodes other encodings.
//!
//! A byte that is invalid in the file's encoding is an error. It is never replaced with another
//! character.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};
use flate2::bufread::MultiGzDecoder;

use super::coding::Coding;
use super::input::{Raw, is_beyond};
use super::lines::LineCount;

pub(super) type Text = Box<dyn BufRead + Send>;

const GZIP: &[u8] = b"\x1f\x8b\x08";
const MARK: &[u8] = b"\xef\xbb\xbf";
const PART_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 1 << 20;

/// Returns a reader that decompresses `bytes` if they are gzip data, and otherwise passes them
/// through.
pub(super) fn unpacked(bytes: Raw) -> io::Result<Raw> {
    let mut bytes = BufReader::with_capacity(READ_BYTES, bytes);
    Ok(if bytes.fill_buf()?.starts_with(GZIP) {
        Box::new(Unpacked(MultiGzDecoder::new(bytes)))
    } else {
        Box::new(bytes)
    })
}

struct Unpacked(MultiGzDecoder<BufReader<Raw>>);

impl Read for Unpacked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| {
            if is_beyond(&error) {
                return error;
            }
            io::Error::other(format!("the gzip data is truncated or corrupt: {error}"))
        })
    }
}

/// Returns a reader that decodes `bytes`, which must be positioned at the start of the file.
pub(super) fn decoded(bytes: Raw, coding: Coding) -> io::Result<Text> {
    let mut bytes = BufReader::with_capacity(READ_BYTES, bytes);
    if let Coding::Encoded(encoding) = coding {
        return Ok(Box::new(BufReader::new(Decoded::new(bytes, encoding))));
    }
    if coding != Coding::Export && bytes.fill_buf()?.starts_with(MARK) {
        bytes.consume(MARK.len());
    }
    Ok(Box::new(bytes))
}

struct Decoded<R> {
    bytes: R,
    encoding: &'static Encoding,
    decoder: Decoder,
    text: Vec<u8>,
    /// The number of bytes of `text` that have already been returned to the caller.
    taken: usize,
    lines: LineCount,
    is_over: bool,
}

impl<R: BufRead> Decoded<R> {
    fn new(bytes: R, encoding: &'static Encoding) -> Self {
        Self {
            bytes,
            encoding,
            decoder: encoding.new_decoder_with_bom_removal(),
            text: Vec::new(),
            taken: 0,
            lines: LineCount::default(),
            is_over: false,
        }
    }

    fn decode(&mut self) -> io::Result<()> {
        let bytes = self.bytes.fill_buf()?;
        let is_last = bytes.is_empty();
        self.text.resize(PART_BYTES, 0);
        self.taken = 0;
        let decoder = &mut self.decoder;
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, is_last);
        self.bytes.consume(read);
        self.text.truncate(written);
        let unknown = self.encoding.is_single_byte().then(|| control(&self.text));
        if let Some(at) = unknown.flatten() {
            self.text.truncate(at);
            return Err(self.failure());
        }
        match result {
            DecoderResult::Malformed(..) => return Err(self.failure()),
            DecoderResult::InputEmpty => self.is_over = is_last,
            DecoderResult::OutputFull => {}
        }
        self.lines.take(&self.text);
        Ok(())
    }

    /// Returns the error for an invalid byte that directly follows the decoded `text`.
    fn failure(&mut self) -> io::Error {
        self.lines.take(&self.text);
        let (line, name) = (self.lines.number(), self.encoding.name());
        io::Error::other(format!(
            "line {line} contains a byte that is not valid in {name}; specify the correct --encoding, or use --encoding bytes to \
             import the bytes unchanged"
        ))
    }
}

/// Returns the offset of the first C1 control character (U+0080 to U+009F). Only the unassigned
/// bytes of a code page decode to these characters.
fn control(text: &[u8]) -> Option<usize> {
    let is_control = |pair: &[u8]| matches!(pair, [0xc2, 0x80..=0x9f]);
    text.windows(2).position(is_control)
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.text.len() && !self.is_over {
            self.decode()?;
        }
        let mut left = self.text.get(self.taken..).unwrap_or_default();
        let read = left.read(buffer)?;
        self.taken += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::SavedIn;
    use crate::transfer::source::facts::Facts;

    fn read(bytes: &'static [u8], wanted: Option<&str>) -> Result<String, String> {
        let wanted = wanted.map(|name| SavedIn::Encoding(crate::parse::encoding(name).unwrap()));
        let coding = Coding::of(&Facts::of(bytes).unwrap(), wanted).map_err(|doubt| doubt.why)?;
        let text = decoded(Box::new(bytes), coding).unwrap();
        io::read_to_string(text).map_err(|error| error.to_string())
    }

    #[test]
    fn text_is_read_as_it_was_saved() {
        assert_eq!(read(b"\xef\xbb\xbfa", None).unwrap(), "a");
        assert_eq!(read(b"\xff\xfea\0\xe4\0", None).unwrap(), "a\u{e4}");
        assert_eq!(
            read(b"M\xfcller", Some("windows-1252")).unwrap(),
            "M\u{fc}ller"
        );
        let cyrillic = b"\x1f\x04\x0a\x00\x40\x04\x0a\x00";
        assert_eq!(read(cyrillic, None).unwrap(), "\u{41f}\n\u{440}\n");
        assert_eq!(
            read(b"a\0b\n", None).unwrap(),
            "a\0b\n",
            "a zero is a letter, too"
        );
    }

    #[test]
    fn what_an_encoding_cannot_hold_is_refused_with_its_line() {
        for (bytes, name) in [
            (b"a\nb\x81\n".as_slice(), "windows-1252"),
            (b"a\n\x82\n", "shift_jis"),
            (b"a\n\xd8\n", "utf-8"),
        ] {
            let why = read(bytes, Some(name)).unwrap_err();
            assert!(why.contains("line 2"), "{name}: {why}");
        }
        let already = read("\u{e4}".as_bytes(), Some("windows-1252"));
        assert!(already.unwrap_err().contains("omit --encoding"));
    }

    #[test]
    fn packed_text_is_unpacked_and_a_part_that_lacks_is_a_failure() {
        use std::io::Write as _;
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(b"a\t1\n").unwrap();
        let packed = packed.finish().unwrap();
        let twice = [packed.clone(), packed.clone()].concat();
        let unpack =
            |bytes: Vec<u8>| io::read_to_string(unpacked(Box::new(io::Cursor::new(bytes)))?);
        assert_eq!(unpack(twice).unwrap(), "a\t1\na\t1\n");
        assert!(unpack(packed[..packed.len() - 4].to_vec()).is_err());
    }
}
