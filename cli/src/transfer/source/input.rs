//! The raw input of an import, which can be inspected repeatedly before it is consumed.
//!
//! A file is reopened for each pass. A stream is buffered in memory until it ends, and then behaves
//! like a file. Buffering stops early in two cases: the buffer reaches its size limit, or the
//! stream pauses and the caller determines that the import can start with the data received so far.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use parking_lot::Mutex;

pub(super) type ByteReader = Box<dyn Read + Send>;

/// Maximum number of bytes of a stream that are buffered.
const BUFFER_BYTES_MAX: usize = 64 << 20;
const CHUNK_BYTES: usize = 64 << 10;
const READ_AHEAD_CHUNKS: usize = 16;
/// If a pipe is idle for this long, the import may start without waiting for the end of the input.
/// A producer that writes at full speed does not pause this long.
const PIPE_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) enum RawInput {
    File(PathBuf),
    /// A pipe or a device. `buffered` holds the bytes received so far, and `rest` reads the
    /// remainder, or is `None` if the entire stream is buffered.
    Stream {
        buffered: Bytes,
        rest: Option<Mutex<Option<ChunkReader>>>,
    },
}

impl RawInput {
    /// Opens a file, or buffers a stream. When the stream pauses, `can_start` is called with the
    /// bytes received so far, and returns whether the import can start with them.
    pub(super) fn open(path: &Path, can_start: impl Fn(&[u8]) -> bool) -> io::Result<Self> {
        let stream: ByteReader = if path == Path::new("-") {
            Box::new(io::stdin())
        } else if std::fs::metadata(path)?.is_file() {
            return Ok(Self::File(path.to_owned()));
        } else {
            Box::new(File::open(path)?)
        };
        Self::buffer_stream(ChunkReader::spawn(stream), can_start)
    }

    fn buffer_stream(chunks: ChunkReader, can_start: impl Fn(&[u8]) -> bool) -> io::Result<Self> {
        let mut buffered = Vec::new();
        let is_complete = loop {
            match chunks.receiver.recv_timeout(PIPE_IDLE_TIMEOUT) {
                Ok(chunk) => buffered.extend(chunk?),
                Err(RecvTimeoutError::Disconnected) => break true,
                Err(RecvTimeoutError::Timeout) if can_start(&buffered) => break false,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if buffered.len() >= BUFFER_BYTES_MAX {
                break false;
            }
        };
        Ok(Self::Stream {
            buffered: buffered.into(),
            rest: (!is_complete).then(|| Mutex::new(Some(chunks))),
        })
    }

    /// Returns a reader over all data that is available so far, from the start, without consuming
    /// it.
    ///
    /// If a stream continues past its buffer, the reader ends with an error for which
    /// [`is_end_of_buffer`] is true.
    pub(super) fn peek(&self) -> io::Result<ByteReader> {
        Ok(match self {
            Self::File(path) => Box::new(File::open(path)?),
            Self::Stream {
                buffered,
                rest: None,
            } => Box::new(Cursor::new(buffered.clone())),
            Self::Stream {
                buffered,
                rest: Some(_),
            } => Box::new(Cursor::new(buffered.clone()).chain(EndOfBuffer)),
        })
    }

    /// Returns a reader over the entire input, from the start. For a stream that is not fully
    /// buffered, this may be called only once.
    pub(super) fn read_all(&self) -> io::Result<ByteReader> {
        let Self::Stream {
            buffered,
            rest: Some(rest),
        } = self
        else {
            return self.peek();
        };
        let rest = rest.lock().take();
        let rest = rest.expect("an input stream is consumed only once");
        Ok(Box::new(Cursor::new(buffered.clone()).chain(rest)))
    }

    /// Returns the number of bytes that `peek` reads.
    pub(super) fn available_bytes(&self) -> u64 {
        match self {
            Self::File(path) => std::fs::metadata(path).map_or(0, |file| file.len()),
            Self::Stream { buffered, .. } => buffered.len().saturating_as::<u64>(),
        }
    }
}

/// A reader that always fails with `WouldBlock`. It is appended to the buffered part of a stream,
/// so that a parser can distinguish the end of the buffer from the end of the stream and from a
/// failure.
struct EndOfBuffer;

impl Read for EndOfBuffer {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Returns whether `error` only signals that a reader has reached the end of a stream's buffered
/// prefix.
pub(super) fn is_end_of_buffer(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

/// Reads a stream in chunks on a dedicated thread, so that pauses can be detected with a timeout.
pub(super) struct ChunkReader {
    receiver: Receiver<io::Result<Vec<u8>>>,
    chunk: Cursor<Vec<u8>>,
}

impl ChunkReader {
    fn spawn(mut stream: ByteReader) -> Self {
        let (sender, receiver) = sync_channel(READ_AHEAD_CHUNKS);
        std::thread::spawn(move || {
            loop {
                let mut chunk = vec![0; CHUNK_BYTES];
                let read = match stream.read(&mut chunk) {
                    Ok(0) => return,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    read => read,
                };
                let has_failed = read.is_err();
                let chunk = read.map(|read| {
                    chunk.truncate(read);
                    chunk
                });
                if sender.send(chunk).is_err() || has_failed {
                    return;
                }
            }
        });
        Self {
            receiver,
            chunk: Cursor::default(),
        }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.chunk.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            match self.receiver.recv() {
                Ok(chunk) => self.chunk = Cursor::new(chunk?),
                Err(_ended) => return Ok(0),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_to_vec(mut reader: ByteReader) -> Vec<u8> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn fully_buffered_stream_can_be_read_repeatedly() {
        let stream = ChunkReader::spawn(Box::new(b"a\t1\n".as_slice()));
        let input = RawInput::buffer_stream(stream, |_| false).unwrap();
        assert_eq!(read_to_vec(input.peek().unwrap()), b"a\t1\n");
        assert_eq!(read_to_vec(input.peek().unwrap()), b"a\t1\n");
        assert_eq!(read_to_vec(input.read_all().unwrap()), b"a\t1\n");
    }

    #[test]
    fn long_stream_is_peeked_up_to_the_buffer_limit_and_read_in_full() {
        let size = BUFFER_BYTES_MAX + 3 * CHUNK_BYTES;
        let stream = ChunkReader::spawn(Box::new(io::repeat(b'x').take(size as u64)));
        let input = RawInput::buffer_stream(stream, |_| false).unwrap();
        let mut peeked = Vec::new();
        let end = input.peek().unwrap().read_to_end(&mut peeked).unwrap_err();
        assert!(is_end_of_buffer(&end) && peeked.len() >= BUFFER_BYTES_MAX);
        assert_eq!(read_to_vec(input.read_all().unwrap()).len(), size);
    }

    #[test]
    fn stream_error_fails_the_input() {
        struct FailingReader;
        impl Read for FailingReader {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::ConnectionReset.into())
            }
        }
        assert!(
            RawInput::buffer_stream(ChunkReader::spawn(Box::new(FailingReader)), |_| true).is_err()
        );
    }
}
