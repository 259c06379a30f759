//! Reads the WAL metadata in RocksDB's manifest: the oldest live WAL file, and the synced length of
//! the closed WAL files.
//!
//! A manifest is a list of edits in the record format of the WAL. An edit takes effect only after
//! it is synced, so a torn edit at the end never took effect. Such an edit must be truncated,
//! because RocksDB treats it as corruption unless the file ends inside it.
//!
//! ```text
//! edit  fields: tag varint, then a varint, a string (length varint, bytes), or an SST file
//! WAL   field 8199, a string: WAL file number varint, 2, synced bytes varint, 1
//! ```
//!
//! Fields have a fixed order, and the WAL fields precede the SST files. Parsing of an edit
//! therefore stops at the first SST file.

use std::path::{Path, PathBuf};

use super::records::{has_record_after, is_end, is_torn, parse_record};
use super::{WalPosition, as_u64, read_file, truncate_file};
use crate::StorageError;

/// The tag of the manifest field that names the oldest live WAL file. All earlier WAL files are
/// obsolete.
const TAG_FIRST_WAL: u64 = 10;
/// The tag of the manifest field that records how much of a WAL file has been synced.
const TAG_WAL_SYNCED: u64 = 8199;
/// Unknown fields with this tag or a higher one are length-prefixed strings.
const STRING_TAGS_START: u64 = 8192;

/// The WAL metadata in RocksDB's manifest: which WAL files are live, and how far they were synced.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ManifestWalState {
    /// The number of the oldest live WAL file.
    pub(super) first_wal: u64,
    /// The position up to which the WAL is known to have been synced.
    pub(super) synced: WalPosition,
    path: PathBuf,
    end: ManifestEnd,
}

/// The bytes after the last valid edit of a manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ManifestEnd {
    #[default]
    Clean,
    /// An edit that a crash has torn starts at this offset.
    Torn(u64),
    /// A corrupt edit starts at this offset, so the later edits are unknown.
    Damaged(u64),
}

impl ManifestWalState {
    /// Reads the manifest that RocksDB's `CURRENT` file names. Modifies no file.
    pub(super) fn read(dir: &Path) -> Result<Self, StorageError> {
        let current = dir.join("CURRENT");
        let name = read_file(&current)?;
        let path = dir.join(String::from_utf8_lossy(&name).trim_end());
        let file = read_file(&path)?;
        let mut manifest = Self::default();
        let mut offset = 0;
        while !is_end(&file, offset) {
            match parse_record(&file, offset) {
                Ok(edit) => {
                    manifest.apply_edit(&edit.bytes);
                    offset = edit.end;
                }
                Err(fault_offset) => {
                    let is_last = !has_record_after(&file, offset);
                    manifest.end = if is_last && is_torn(&file, fault_offset) {
                        ManifestEnd::Torn(as_u64(offset))
                    } else {
                        ManifestEnd::Damaged(as_u64(offset))
                    };
                    break;
                }
            }
        }
        Ok(Self { path, ..manifest })
    }

    /// Fails if the manifest is corrupt. It then cannot show that a part of the WAL was never synced.
    pub(super) fn check_intact(&self) -> Result<(), StorageError> {
        match self.end {
            ManifestEnd::Clean | ManifestEnd::Torn(_) => Ok(()),
            ManifestEnd::Damaged(at) => Err(StorageError::Corruption {
                detail: format!("{} is damaged, starting at byte {at}", self.path.display()),
            }),
        }
    }

    /// Truncates the last edit if a crash has torn it.
    pub(super) fn truncate_torn_edit(&self) -> Result<(), StorageError> {
        match self.end {
            ManifestEnd::Torn(at) => truncate_file(&self.path, at),
            ManifestEnd::Clean | ManifestEnd::Damaged(_) => Ok(()),
        }
    }

    /// Applies the WAL fields of one edit (a record of the manifest). Returns `None` when it
    /// reaches the end of the edit or a field that it cannot parse.
    fn apply_edit(&mut self, mut edit: &[u8]) -> Option<()> {
        loop {
            match read_varint(&mut edit)? {
                TAG_FIRST_WAL => self.first_wal = self.first_wal.max(read_varint(&mut edit)?),
                TAG_WAL_SYNCED => {
                    self.synced = self.synced.max(parse_synced_wal(read_string(&mut edit)?)?);
                }
                // Skip strings: the comparator name, a column family name, and fields added by
                // later RocksDB versions.
                1 | 201 | STRING_TAGS_START.. => {
                    read_string(&mut edit)?;
                }
                // Skip integers: WAL number, next file number, last sequence number, previous WAL
                // number, column family id and largest column family id.
                2 | 3 | 4 | 9 | 200 | 203 => {
                    read_varint(&mut edit)?;
                }
                _ => return None,
            }
        }
    }
}

fn parse_synced_wal(mut field: &[u8]) -> Option<WalPosition> {
    let number = read_varint(&mut field)?;
    let has_length = read_varint(&mut field)? == 2;
    let bytes = if has_length {
        read_varint(&mut field)?
    } else {
        0
    };
    Some((number, bytes))
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn read_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(read_varint(bytes)?).ok()?;
    let (string, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(string)
}
