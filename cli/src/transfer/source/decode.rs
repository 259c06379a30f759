//! Converts the raw input to UTF-8 text: decompresses gzip, removes the byte order mark, and
//! transcodes other encodings.
//!
//! A byte that is invalid in the file's encoding is an error. It is never replaced with another
//! character.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};
use flate2::bufread::MultiGzDecoder;

use super::encoding::TextEncoding;
use super::input::{ByteReader, is_end_of_buffer};
use super::lines::LineCounter;

pub(super) type TextReader = Box<dyn BufRead + Send>;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b\x08";
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const CHUNK_BYTES: usize = 64 << 10;
const READ_BUFFER_BYTES: usize = 1 << 20;

/// Returns a reader that decompresses `bytes` if they are gzip data, and otherwise passes them
/// through.
pub(super) fn decompress(bytes: ByteReader) -> io::Result<ByteReader> {
    let mut bytes = BufReader::with_capacity(READ_BUFFER_BYTES, bytes);
    Ok(if bytes.fill_buf()?.starts_with(GZIP_MAGIC) {
        Box::new(GzipReader(MultiGzDecoder::new(bytes)))
    } else {
        Box::new(bytes)
    })
}

struct GzipReader(MultiGzDecoder<BufReader<ByteReader>>);

impl Read for GzipReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| {
            if is_end_of_buffer(&error) {
                return error;
            }
            io::Error::other(format!("the gzip data is truncated or corrupt: {error}"))
        })
    }
}

/// Returns a reader that decodes `bytes`, which must be positioned at the start of the file.
pub(super) fn decode_text(
    bytes: ByteReader,
    text_encoding: TextEncoding,
) -> io::Result<TextReader> {
    let mut bytes = BufReader::with_capacity(READ_BUFFER_BYTES, bytes);
    if let TextEncoding::Encoded(encoding) = text_encoding {
        return Ok(Box::new(BufReader::new(DecodingReader::new(
            bytes, encoding,
        ))));
    }
    if text_encoding != TextEncoding::Export && bytes.fill_buf()?.starts_with(UTF8_BOM) {
        bytes.consume(UTF8_BOM.len());
    }
    Ok(Box::new(bytes))
}

struct DecodingReader<R> {
    bytes: R,
    encoding: &'static Encoding,
    decoder: Decoder,
    text: Vec<u8>,
    /// The number of bytes of `text` that have already been returned to the caller.
    consumed: usize,
    lines: LineCounter,
    is_finished: bool,
}

impl<R: BufRead> DecodingReader<R> {
    fn new(bytes: R, encoding: &'static Encoding) -> Self {
        Self {
            bytes,
            encoding,
            decoder: encoding.new_decoder_with_bom_removal(),
            text: Vec::new(),
            consumed: 0,
            lines: LineCounter::default(),
            is_finished: false,
        }
    }

    fn decode_chunk(&mut self) -> io::Result<()> {
        let bytes = self.bytes.fill_buf()?;
        let is_last = bytes.is_empty();
        self.text.resize(CHUNK_BYTES, 0);
        self.consumed = 0;
        let decoder = &mut self.decoder;
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, is_last);
        self.bytes.consume(read);
        self.text.truncate(written);
        let invalid_at = self
            .encoding
            .is_single_byte()
            .then(|| find_c1_control(&self.text));
        if let Some(at) = invalid_at.flatten() {
            self.text.truncate(at);
            return Err(self.invalid_byte_error());
        }
        match result {
            DecoderResult::Malformed(..) => return Err(self.invalid_byte_error()),
            DecoderResult::InputEmpty => self.is_finished = is_last,
            DecoderResult::OutputFull => {}
        }
        self.lines.feed(&self.text);
        Ok(())
    }

    /// Returns the error for an invalid byte that directly follows the decoded `text`.
    fn invalid_byte_error(&mut self) -> io::Error {
        self.lines.feed(&self.text);
        let (line, name) = (self.lines.number(), self.encoding.name());
        io::Error::other(format!(
            "line {line} contains a byte that is not valid in {name}; specify the correct --encoding, or use --encoding bytes to \
             import the bytes unchanged"
        ))
    }
}

/// Returns the offset of the first C1 control character (U+0080 to U+009F). Only the unassigned
/// bytes of a code page decode to these characters.
fn find_c1_control(text: &[u8]) -> Option<usize> {
    let is_control = |pair: &[u8]| matches!(pair, [0xc2, 0x80..=0x9f]);
    text.windows(2).position(is_control)
}

impl<R: BufRead> Read for DecodingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.text.len() && !self.is_finished {
            self.decode_chunk()?;
        }
        let mut remaining = self.text.get(self.consumed..).unwrap_or_default();
        let read = remaining.read(buffer)?;
        self.consumed += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::InputEncoding;
    use crate::transfer::source::byte_stats::ByteStats;

    fn read(bytes: &'static [u8], requested: Option<&str>) -> Result<String, String> {
        let requested =
            requested.map(|name| InputEncoding::Encoding(crate::parse::encoding(name).unwrap()));
        let text_encoding = TextEncoding::detect(&ByteStats::scan(bytes).unwrap(), requested)
            .map_err(|ambiguity| ambiguity.message)?;
        let text = decode_text(Box::new(bytes), text_encoding).unwrap();
        io::read_to_string(text).map_err(|error| error.to_string())
    }

    #[test]
    fn text_is_decoded_from_its_encoding() {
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
    fn invalid_byte_is_rejected_with_its_line_number() {
        for (bytes, name) in [
            (b"a\nb\x81\n".as_slice(), "windows-1252"),
            (b"a\n\x82\n", "shift_jis"),
            (b"a\n\xd8\n", "utf-8"),
        ] {
            let message = read(bytes, Some(name)).unwrap_err();
            assert!(message.contains("line 2"), "{name}: {message}");
        }
        let already_utf8 = read("\u{e4}".as_bytes(), Some("windows-1252"));
        assert!(already_utf8.unwrap_err().contains("omit --encoding"));
    }

    #[test]
    fn gzip_is_decompressed_and_truncated_gzip_fails() {
        use std::io::Write as _;
        let mut compressed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        compressed.write_all(b"a\t1\n").unwrap();
        let compressed = compressed.finish().unwrap();
        let twice = [compressed.clone(), compressed.clone()].concat();
        let gunzip =
            |bytes: Vec<u8>| io::read_to_string(decompress(Box::new(io::Cursor::new(bytes)))?);
        assert_eq!(gunzip(twice).unwrap(), "a\t1\na\t1\n");
        assert!(gunzip(compressed[..compressed.len() - 4].to_vec()).is_err());
    }
}
