//! Stores the pages of a Raft snapshot as tables, in the background.
//!
//! Only a replica without a complete state does this. The erased records of an old state would keep the
//! tables out of the engine's last level, so they would be compacted like batches.

use meridian_storage::BackgroundLoad;

use crate::api::packed_records::PackedRecords;
use crate::error::Error;
use crate::ids::GroupId;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::store::keys;

pub(super) struct SnapshotLoad {
    load: BackgroundLoad<Result<(), Error>>,
    failure: Option<Error>,
    /// Whether the last page has been passed to the load.
    has_last_page: bool,
}

impl SnapshotLoad {
    pub(super) fn new(node: &NodeContext) -> Self {
        let options = node.config.bounds.load_options(&node.config.injected_bugs);
        Self {
            load: BackgroundLoad::new(&node.engine, options),
            failure: None,
            has_last_page: false,
        }
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.load.is_busy()
    }

    pub(super) fn poll(&mut self) {
        if let Some(result) = self.load.take() {
            self.failure = result.err();
        }
    }

    /// Starts to store `pages`. Returns true instead if all pages of the snapshot are stored and durable.
    /// The load must not be busy.
    pub(super) fn store(
        &mut self,
        group: GroupId,
        pages: Vec<PackedRecords>,
        is_last: bool,
    ) -> Result<bool, Error> {
        self.failure.take().map_or(Ok(()), Err)?;
        if std::mem::replace(&mut self.has_last_page, is_last) {
            return Ok(true);
        }

        Mark::SnapshotLoading.reach();
        self.load.start_step(move |loader| {
            visit_records(group, &pages, |key, record| Ok(loader.put(key, record)?))?;
            if is_last {
                loader.finish()?;
            }
            Ok(())
        });
        Ok(false)
    }
}

/// Visits the records of `pages`. Fails at one that is out of order or does not belong to the group.
pub(super) fn visit_records<'p>(
    group: GroupId,
    pages: &'p [PackedRecords],
    mut visit: impl FnMut(&'p [u8], &'p [u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut ranges = keys::group_state_ranges(group).into_iter().peekable();
    for record in pages.iter().flat_map(PackedRecords::records) {
        let (key, record) = record?;
        while ranges.next_if(|(_, to)| **to <= *key).is_some() {}
        if ranges.peek().is_none_or(|(from, _)| *key < **from) {
            let detail = format!(
                "a Raft snapshot of group {group} contains a key that does not belong to the group"
            );
            return Err(Error::Corruption { detail });
        }
        visit(key, record)?;
    }
    Ok(())
}
