//! The raw input of an import, which can be inspected repeatedly before it is consumed.
//!
//! A file is reopened for each pass. A stream is buffered in memory until it ends, and then behaves
//! like a file. Buffering stops early in two cases: the buffer reaches its size limit, or the
//! stream pauses and the caller determines that the import can start with the data received so far.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use bytes::Bytes;

pub(super) type Raw = Box<dyn Read + Send>;

/// Maximum number of bytes of a stream that are buffered.
const KEPT_BYTES_MAX: usize = 64 << 20;
const PART_BYTES: usize = 64 << 10;
const PARTS_AHEAD: usize = 16;
/// If a pipe is idle for this long, the import may start without waiting for the end of the input.
/// A producer that writes at full speed does not pause this long.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) enum Input {
    File(PathBuf),
    /// A pipe or a device. `rest` is `None` if the entire stream is buffered.
    Stream {
        kept: Bytes,
        rest: Option<Mutex<Option<Parts>>>,
    },
}

impl Input {
    /// Opens a file, or buffers a stream. When the stream pauses, `can_start` is called with the
    /// bytes received so far, and returns whether the import can start with them.
    pub(super) fn open(path: &Path, may_begin: impl Fn(&[u8]) -> bool) -> io::Result<Self> {
        let stream: Raw = if path == Path::new("-") {
            Box::new(io::stdin())
        } else if std::fs::metadata(path)?.is_file() {
            return Ok(Self::File(path.to_owned()));
        } else {
            Box::new(File::open(path)?)
        };
        Self::keep(Parts::of(stream), may_begin)
    }

    fn keep(parts: Parts, may_begin: impl Fn(&[u8]) -> bool) -> io::Result<Self> {
        let mut kept = Vec::new();
        let is_whole = loop {
            match parts.coming.recv_timeout(PAUSE) {
                Ok(part) => kept.extend(part?),
                Err(RecvTimeoutError::Disconnected) => break true,
                Err(RecvTimeoutError::Timeout) if may_begin(&kept) => break false,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if kept.len() >= KEPT_BYTES_MAX {
                break false;
            }
        };
        Ok(Self::Stream {
            kept: kept.into(),
            rest: (!is_whole).then(|| Mutex::new(Some(parts))),
        })
    }

    /// Returns a reader over all data that is available so far, from the start, without consuming
    /// it.
    ///
    /// If a stream continues past its buffer, the reader ends with an error for which
    /// [`is_end_of_buffer`] is true.
    pub(super) fn look(&self) -> io::Result<Raw> {
        Ok(match self {
            Self::File(path) => Box::new(File::open(path)?),
            Self::Stream { kept, rest: None } => Box::new(Cursor::new(kept.clone())),
            Self::Stream {
                kept,
                rest: Some(_),
            } => Box::new(Cursor::new(kept.clone()).chain(Beyond)),
        })
    }

    /// Returns a reader over the entire input, from the start. For a stream that is not fully
    /// buffered, this may be called only once.
    pub(super) fn take(&self) -> io::Result<Raw> {
        let Self::Stream {
            kept,
            rest: Some(rest),
        } = self
        else {
            return self.look();
        };
        let rest = rest.lock().ok().and_then(|mut rest| rest.take());
        let rest = rest.expect("an input stream is consumed only once");
        Ok(Box::new(Cursor::new(kept.clone()).chain(rest)))
    }

    /// Returns the number of bytes that `peek` reads.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::File(path) => std::fs::metadata(path).map_or(0, |file| file.len()),
            Self::Stream { kept, .. } => u64::try_from(kept.len()).unwrap_or(u64::MAX),
        }
    }
}

/// A reader that signals the end of a stream's buffered prefix, which is neither the end of the
/// stream nor a failure.
struct Beyond;

impl Read for Beyond {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Returns whether `error` only signals that a reader has reached the end of a stream's buffered
/// prefix.
pub(super) fn is_beyond(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

/// Reads a stream in chunks on a dedicated thread, so that pauses can be detected with a timeout.
pub(super) struct Parts {
    coming: Receiver<io::Result<Vec<u8>>>,
    part: Cursor<Vec<u8>>,
}

impl Parts {
    fn of(mut stream: Raw) -> Self {
        let (sender, coming) = sync_channel(PARTS_AHEAD);
        std::thread::spawn(move || {
            loop {
                let mut part = vec![0; PART_BYTES];
                let read = match stream.read(&mut part) {
                    Ok(0) => return,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    read => read,
                };
                let is_over = read.is_err();
                let part = read.map(|read| {
                    part.truncate(read);
                    part
                });
                if sender.send(part).is_err() || is_over {
                    return;
                }
            }
        });
        Self {
            coming,
            part: Cursor::default(),
        }
    }
}

impl Read for Parts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.part.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            match self.coming.recv() {
                Ok(part) => self.part = Cursor::new(part?),
                Err(_ended) => return Ok(0),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(mut from: Raw) -> Vec<u8> {
        let mut all = Vec::new();
        from.read_to_end(&mut all).unwrap();
        all
    }

    #[test]
    fn a_stream_that_ends_is_as_good_as_a_file() {
        let stream = Parts::of(Box::new(b"a\t1\n".as_slice()));
        let input = Input::keep(stream, |_| false).unwrap();
        assert_eq!(all(input.look().unwrap()), b"a\t1\n");
        assert_eq!(all(input.look().unwrap()), b"a\t1\n");
        assert_eq!(all(input.take().unwrap()), b"a\t1\n");
    }

    #[test]
    fn of_a_longer_stream_the_beginning_is_known_and_all_is_taken() {
        let size = KEPT_BYTES_MAX + 3 * PART_BYTES;
        let stream = Parts::of(Box::new(io::repeat(b'x').take(size as u64)));
        let input = Input::keep(stream, |_| false).unwrap();
        let mut known = Vec::new();
        let end = input.look().unwrap().read_to_end(&mut known).unwrap_err();
        assert!(is_beyond(&end) && known.len() >= KEPT_BYTES_MAX);
        assert_eq!(all(input.take().unwrap()).len(), size);
    }

    #[test]
    fn a_stream_that_breaks_is_a_failure() {
        struct Broken;
        impl Read for Broken {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::ConnectionReset.into())
            }
        }
        assert!(Input::keep(Parts::of(Box::new(Broken)), |_| true).is_err());
    }
}
