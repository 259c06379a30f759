//! A storage reader that tolerates damaged large values, for code that needs the structure of
//! records but not the content of those values.

use bytes::Bytes;

use crate::{Read, ScanCallback, StorageError};

/// A reader that returns stand-ins (placeholder bytes) for damaged values instead of failing. See
/// [`PartialRecord`](crate::PartialRecord).
///
/// A value from this reader must never be stored, sent or returned to a client. Backward scans
/// still fail on damage.
#[derive(Clone, Copy)]
pub struct TolerantRead<'a>(pub &'a dyn Read);

impl Read for TolerantRead<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.0.get_partial(key)?.map(|record| record.bytes))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.0
            .scan_partial(from, to, &mut |key, record, _| visit(key, record))
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.0.scan_back(from, to, visit)
    }
}
