//! A buffer for encoded replies. Large values are shared instead of copied, so a message for a
//! thousand subscribers is in memory only once.

use std::collections::VecDeque;
use std::fmt;

use bytes::{Bytes, BytesMut};

/// A value of at least this size is worth a separate write, so it is shared instead of copied.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// The maximum size of a chunk. Limiting it frees queue capacity gradually as the client reads.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// A queue of bytes to send, stored as a sequence of chunks.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    closed: VecDeque<Bytes>,
    open: BytesMut,
    bytes: usize,
}

impl Chunks {
    pub(super) const fn len(&self) -> usize {
        self.bytes
    }

    pub(super) fn copy(&mut self, bytes: &[u8]) {
        if self.open.len() + bytes.len() > CHUNK_BYTES_MAX {
            self.close();
        }
        self.open.extend_from_slice(bytes);
        self.bytes += bytes.len();
    }

    pub(super) fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            return self.copy(bytes);
        }
        self.close();
        self.closed.push_back(bytes.clone());
        self.bytes += bytes.len();
    }

    /// Removes and returns the first chunk, or `None` if the buffer is empty.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        if self.closed.is_empty() {
            self.close();
        }
        let mut first = self.closed.pop_front()?;
        if first.len() > CHUNK_BYTES_MAX {
            self.closed.push_front(first.split_off(CHUNK_BYTES_MAX));
        }
        self.bytes -= first.len();
        Some(first)
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.closed
                .push_back(std::mem::take(&mut self.open).freeze());
        }
    }
}

impl fmt::Write for Chunks {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.copy(text.as_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_and_large_leave_in_their_order() {
        let sizes = [3, SHARED_BYTES_MIN, 0, 5, 3 * CHUNK_BYTES_MAX + 1, 2];
        let parts: Vec<Bytes> = (0..)
            .zip(sizes)
            .map(|(byte, size)| vec![byte; size].into())
            .collect();
        let mut chunks = Chunks::default();
        for part in &parts {
            chunks.share(part);
        }
        assert_eq!(chunks.len(), sizes.iter().sum::<usize>());
        let taken: Vec<Bytes> = std::iter::from_fn(|| chunks.take()).collect();
        assert_eq!((taken.concat(), chunks.len()), (parts.concat(), 0));
    }
}
