//! Reduces the records of each key to the state that writing them one by one would leave.
//!
//! A sequence of records whose result depends on details of the nodes' write path is rejected.

use std::collections::{BTreeMap, btree_map};
use std::io;

use bytes::Bytes;
use meridian_backup::EntryStats;
use meridian_client::proto::admin::v1::{BackupEntry, BackupField, BackupVersion};

use super::run_file::SortedRuns;
use super::run_merger::{MergedRecord, RunMerger};
use super::sort_record::{ValueType, WriteKind, take_sized};
use crate::backup::ShardSource;
use crate::exit::Failure;
use crate::human_format;
use crate::transfer::records::MEMBERS_MAX;

/// The nodes' limits on the siblings of a key, which they do not apply to a restore.
const SIBLINGS_MAX: usize = 32;
const SIBLINGS_BYTES_MAX: usize = 3 << 20;

/// The limit on the size of one collection, which stays in memory until its last record is read.
const COLLECTION_BYTES_MAX: usize = 128 << 20;

/// The number of fields in one entry. It keeps the decoded form of a collection small.
const PAGE_FIELDS: usize = 1000;

/// The size of the values after which an entry takes no further field, so that sending keeps up.
const PAGE_BYTES: usize = 512 << 10;

/// The zone and the time that all imported versions carry.
pub(super) struct WriteOrigin {
    pub(super) zone: String,
    pub(super) time_ms: u64,
}

impl WriteOrigin {
    fn version(&self, value: Bytes, expires_at_ms: u64) -> BackupVersion {
        BackupVersion {
            value,
            zone: self.zone.clone(),
            written_at_ms: self.time_ms,
            expires_at_ms,
            ..BackupVersion::default()
        }
    }

    /// Returns an entry of a collection, in the form in which backups store large maps.
    fn collection_entry(
        &self,
        key: Bytes,
        expires_at_ms: u64,
        fields: Vec<BackupField>,
    ) -> BackupEntry {
        BackupEntry {
            key,
            continues: !fields.is_empty(),
            versions: vec![BackupVersion {
                fields,
                large_map: true,
                ..self.version(Bytes::new(), expires_at_ms)
            }],
            leased: 0,
        }
    }
}

/// The state of a key after some of its records.
enum KeyState {
    Absent,
    /// One value, or several siblings, oldest first.
    Values(Vec<BackupVersion>),
    Collection(Collection),
}

struct Collection {
    value_type: ValueType,
    fields: BTreeMap<Bytes, Bytes>,
    /// The size of all its records. A replaced field keeps the memory of its record allocated.
    bytes: usize,
    expires_at_ms: u64,
}

/// The reason why a record cannot be applied.
enum ApplyError {
    /// The description follows the key in a message.
    Unsupported(String),
    Damaged(io::Error),
}

impl KeyState {
    fn apply(self, record: MergedRecord, origin: &WriteOrigin) -> Result<Self, ApplyError> {
        let unsupported = |problem: &str| Err(ApplyError::Unsupported(problem.to_owned()));
        let value_type = record.header.value_type;
        let earlier = match (record.header.kind, self) {
            (WriteKind::Put, Self::Values(siblings)) if siblings.len() > 1 => {
                return unsupported(
                    "has siblings, and a later record that would replace only one of them",
                );
            }
            (WriteKind::Put | WriteKind::Overwrite, _) => Self::Absent,
            (WriteKind::Addition, earlier) => earlier,
            (WriteKind::Delete, _) => return Ok(Self::Absent),
        };

        match (earlier, value_type) {
            (Self::Absent, ValueType::Plain) => add_value(Vec::with_capacity(1), record, origin),
            (Self::Values(siblings), ValueType::Plain) => add_value(siblings, record, origin),
            (Self::Absent, _) => Collection::new(value_type).add(record),
            (Self::Collection(collection), _) if collection.value_type == value_type => {
                collection.add(record)
            }
            (Self::Values(_) | Self::Collection(_), _) => {
                unsupported("has siblings or parts of different types")
            }
        }
    }
}

fn add_value(
    mut siblings: Vec<BackupVersion>,
    record: MergedRecord,
    origin: &WriteOrigin,
) -> Result<KeyState, ApplyError> {
    let written_at_order = siblings.last().map_or(0, |last| last.written_at_order + 1);
    // Equal siblings would otherwise be read as one value.
    let derived = siblings
        .iter()
        .any(|sibling| sibling.value == record.payload);
    siblings.push(BackupVersion {
        written_at_order,
        derived,
        ..origin.version(record.payload, record.header.expires_at_ms)
    });

    let bytes: usize = siblings.iter().map(|sibling| sibling.value.len()).sum();
    if siblings.len() > SIBLINGS_MAX || bytes > SIBLINGS_BYTES_MAX {
        return Err(ApplyError::Unsupported(format!(
            "has more than {SIBLINGS_MAX} siblings, or siblings of more than {SIBLINGS_BYTES_MAX} bytes"
        )));
    }
    Ok(KeyState::Values(siblings))
}

impl Collection {
    const fn new(value_type: ValueType) -> Self {
        Self {
            value_type,
            fields: BTreeMap::new(),
            bytes: 0,
            expires_at_ms: 0,
        }
    }

    fn add(mut self, record: MergedRecord) -> Result<KeyState, ApplyError> {
        let mut payload = record.payload;
        self.bytes += record.key.len() + payload.len();
        while !payload.is_empty() {
            let name = take_sized(&mut payload).map_err(ApplyError::Damaged)?;
            self.fields
                .insert(name, take_sized(&mut payload).map_err(ApplyError::Damaged)?);
        }

        // A part without an expiry time keeps that of the collection.
        if record.header.expires_at_ms > 0 {
            self.expires_at_ms = record.header.expires_at_ms;
        }

        if self.fields.len() > MEMBERS_MAX || self.bytes > COLLECTION_BYTES_MAX {
            return Err(ApplyError::Unsupported(format!(
                "is a collection of more than {MEMBERS_MAX} members or {COLLECTION_BYTES_MAX} bytes"
            )));
        }
        Ok(KeyState::Collection(self))
    }
}

/// The fields of a collection that have not been returned yet.
struct RemainingFields {
    key: Bytes,
    expires_at_ms: u64,
    fields: btree_map::IntoIter<Bytes, Bytes>,
}

impl RemainingFields {
    fn next_page(&mut self, origin: &WriteOrigin) -> Option<BackupEntry> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while page.len() < PAGE_FIELDS
            && bytes < PAGE_BYTES
            && let Some((name, value)) = self.fields.next()
        {
            bytes += value.len();
            let version = Some(origin.version(value, 0));
            page.push(BackupField { name, version });
        }
        (!page.is_empty())
            .then(|| origin.collection_entry(self.key.clone(), self.expires_at_ms, page))
    }
}

/// The final states of one shard's keys, as the entries that a backup of them would have.
pub(super) struct ShardEntries<'a> {
    runs: &'a SortedRuns,
    merger: RunMerger<'a>,
    origin: &'a WriteOrigin,
    remaining: Option<RemainingFields>,
}

impl<'a> ShardEntries<'a> {
    pub(super) fn open(
        runs: &'a SortedRuns,
        shard: u32,
        origin: &'a WriteOrigin,
    ) -> Result<Self, Failure> {
        Ok(Self {
            runs,
            merger: RunMerger::open(runs, shard).map_err(|error| runs.file.read_error(&error))?,
            origin,
            remaining: None,
        })
    }

    pub(super) fn next_entry(&mut self) -> Result<Option<BackupEntry>, Failure> {
        if let Some(page) = self
            .remaining
            .as_mut()
            .and_then(|rest| rest.next_page(self.origin))
        {
            return Ok(Some(page));
        }
        self.remaining = None;

        let (key, state) = self.read_key()?;
        Ok(match state {
            KeyState::Absent => None,
            KeyState::Values(versions) => Some(BackupEntry {
                key,
                versions,
                ..BackupEntry::default()
            }),
            KeyState::Collection(Collection {
                fields,
                expires_at_ms,
                ..
            }) => {
                self.remaining = Some(RemainingFields {
                    key: key.clone(),
                    expires_at_ms,
                    fields: fields.into_iter(),
                });
                Some(self.origin.collection_entry(key, expires_at_ms, Vec::new()))
            }
        })
    }

    /// Applies all records of the next key that has a value. The state is absent only after the last key.
    fn read_key(&mut self) -> Result<(Bytes, KeyState), Failure> {
        let read_error = |error| self.runs.file.read_error(&error);
        let mut state = KeyState::Absent;
        while let Some(record) = self.merger.next().map_err(read_error)? {
            let key = record.key.clone();
            state = state
                .apply(record, self.origin)
                .map_err(|error| match error {
                    ApplyError::Damaged(error) => read_error(error),
                    ApplyError::Unsupported(problem) => unsupported_error(&key, &problem),
                })?;

            if self.merger.next_key() != Some(&key) && !matches!(state, KeyState::Absent) {
                return Ok((key, state));
            }
        }
        Ok((Bytes::new(), state))
    }
}

impl ShardSource for ShardEntries<'_> {
    async fn next(&mut self) -> Result<Option<BackupEntry>, Failure> {
        self.next_entry()
    }

    fn finish(self) -> Result<EntryStats, Failure> {
        Ok(EntryStats::default())
    }
}

fn unsupported_error(key: &[u8], problem: &str) -> Failure {
    Failure::other(format!(
        "nothing was imported because key {} {problem}, which --create does not support; remove the key from the input, or run \
         `kv keyspace create` and import without --create",
        human_format::text(key)
    ))
}
