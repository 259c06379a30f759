//! A buffer for encoded replies. Large values are shared instead of copied, so a message for a
//! thousand subscribers is in memory only once.

use std::collections::VecDeque;
use std::fmt;

use bytes::{Bytes, BytesMut};

/// A value of at least this size is worth a separate write to the socket, so the buffer keeps a
/// reference to it instead of a copy.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// The maximum size of one chunk of the output buffer. Limiting it frees capacity in the reply
/// queue gradually as the client reads.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// A queue of bytes to send, stored as a sequence of chunks.
#[derive(Debug, Default)]
pub(crate) struct OutputBuffer {
    sealed: VecDeque<Bytes>,
    current: BytesMut,
    bytes: usize,
}

impl OutputBuffer {
    pub(crate) const fn len(&self) -> usize {
        self.bytes
    }

    pub(super) fn push_copy(&mut self, bytes: &[u8]) {
        if self.current.len() + bytes.len() > CHUNK_BYTES_MAX {
            self.seal_current();
        }
        self.current.extend_from_slice(bytes);
        self.bytes += bytes.len();
    }

    pub(super) fn push_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            return self.push_copy(bytes);
        }
        self.seal_current();
        self.sealed.push_back(bytes.clone());
        self.bytes += bytes.len();
    }

    /// Removes and returns the first chunk, or `None` if the buffer is empty.
    pub(crate) fn pop_chunk(&mut self) -> Option<Bytes> {
        if self.sealed.is_empty() {
            self.seal_current();
        }
        let mut first = self.sealed.pop_front()?;
        if first.len() > CHUNK_BYTES_MAX {
            self.sealed.push_front(first.split_off(CHUNK_BYTES_MAX));
        }
        self.bytes -= first.len();
        Some(first)
    }

    fn seal_current(&mut self) {
        if !self.current.is_empty() {
            self.sealed
                .push_back(std::mem::take(&mut self.current).freeze());
        }
    }
}

impl fmt::Write for OutputBuffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push_copy(text.as_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_and_shared_bytes_keep_their_order() {
        let sizes = [3, SHARED_BYTES_MIN, 0, 5, 3 * CHUNK_BYTES_MAX + 1, 2];
        let parts: Vec<Bytes> = (0..)
            .zip(sizes)
            .map(|(byte, size)| vec![byte; size].into())
            .collect();
        let mut buffer = OutputBuffer::default();
        for part in &parts {
            buffer.push_shared(part);
        }
        assert_eq!(buffer.len(), sizes.iter().sum::<usize>());
        let taken: Vec<Bytes> = std::iter::from_fn(|| buffer.pop_chunk()).collect();
        assert_eq!((taken.concat(), buffer.len()), (parts.concat(), 0));
    }
}
