//! Builds batches of rows in Arrow's columnar layout, so that Python does not have to create an
//! object for each row.

use bytes::Bytes;
use meridian_client::proto::kv::v1::Row;
use pyo3::IntoPyObject;

/// A batch is complete at `ROWS_MAX` rows or `BYTES_MAX` bytes. The limits keep the number of
/// Python calls and the memory use low, and the offsets within 32 bits.
const ROWS_MAX: usize = 16_384;
const BYTES_MAX: usize = 8 << 20;

/// A batch of rows as Arrow column buffers.
///
/// All numbers are little-endian. The offset buffers (`key_ends` and `value_ends`) contain 32-bit
/// integers and start with 0. Times are 64-bit integers.
#[derive(IntoPyObject)]
pub(crate) struct ArrowBatch {
    rows: usize,
    keys: Vec<u8>,
    key_ends: Vec<u8>,
    values: Vec<u8>,
    value_ends: Vec<u8>,
    written_at_ms: Vec<u8>,
    expires_at_ms: Vec<u8>,
    versions: Vec<u8>,
    /// The first key in the batch that has several siblings, if any.
    in_conflict: Option<Bytes>,
    pub(crate) is_of_moment: bool,
}

fn end_offset(column: &[u8]) -> [u8; 4] {
    let end = i32::try_from(column.len());
    assert!(
        end.is_ok(),
        "internal error: an Arrow column exceeds 2 GiB, which the limit on the batch size should have prevented"
    );
    end.unwrap_or_default().to_le_bytes()
}

impl ArrowBatch {
    pub(crate) fn new() -> Self {
        Self {
            rows: 0,
            keys: Vec::new(),
            key_ends: end_offset(&[]).into(),
            values: Vec::new(),
            value_ends: end_offset(&[]).into(),
            written_at_ms: Vec::new(),
            expires_at_ms: Vec::new(),
            versions: Vec::new(),
            in_conflict: None,
            is_of_moment: true,
        }
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.rows >= ROWS_MAX || self.keys.len() + self.values.len() >= BYTES_MAX
    }

    pub(crate) fn push(&mut self, row: &Row) {
        self.rows += 1;
        self.keys.extend_from_slice(&row.key);
        self.key_ends.extend(end_offset(&self.keys));
        self.values.extend_from_slice(&row.value);
        self.value_ends.extend(end_offset(&self.values));
        self.written_at_ms.extend(row.written_at_ms.to_le_bytes());
        self.expires_at_ms.extend(row.expires_at_ms.to_le_bytes());
        self.versions
            .extend(row.others.saturating_add(1).to_le_bytes());
        if row.others > 0 {
            self.in_conflict.get_or_insert_with(|| row.key.clone());
        }
    }
}
