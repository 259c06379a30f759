//! Delays the entry that installs a shard's staged pages until their keys are loaded (`shard::page_load`).
//!
//! Invariants:
//! * The entry is committed and stored in the log before its load starts. After a crash, it is therefore
//!   the next to be applied, and accounts for whatever the first load has written.
//! * The load is cancelled before anything erases the shard.

use std::sync::Arc;

use meridian_storage::BackgroundLoad;

use super::group_turn::TurnContext;
use super::{Group, StateMachine};
use crate::error::Error;
use crate::limits::{SNAPSHOT_PAGE_BYTES_MAX, WAITING_PAGES_MAX};
use crate::log::command::Op;
use crate::marks::Mark;
use crate::shard::loaded_pages::LoadedPages;
use crate::shard::page_load::PageLoad;
use crate::store::record::RecordHeader;
use crate::time::Now;

/// The pause after a load that found the disk full.
const RETRY_MS: u64 = 1_000;

type LoadResult = Result<LoadedPages, Error>;

/// The state of a replica's load for its next entry.
#[derive(Default)]
pub(super) enum PageInstall {
    #[default]
    Idle,
    Loading(Box<BackgroundLoad<LoadResult>>),
    PausedUntil(u64),
    Loaded(Box<LoadResult>),
    /// The staged pages are damaged, so the replica needs a Raft snapshot.
    Damaged,
}

impl PageInstall {
    /// Whether the next entry cannot be applied yet.
    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self, Self::Loading(_) | Self::PausedUntil(_))
    }

    /// Takes the result of a load that has ended, and ends a pause that is over.
    pub(super) fn poll(&mut self, now: Now) {
        match self {
            Self::Loading(load) => match load.take() {
                Some(Err(Error::DiskFull)) => *self = Self::PausedUntil(now.after_ms(RETRY_MS)),
                Some(result) => *self = Self::Loaded(Box::new(result)),
                None => {}
            },
            Self::PausedUntil(until_ns) if *until_ns <= now.mono_ns => *self = Self::Idle,
            Self::Idle | Self::PausedUntil(_) | Self::Loaded(_) | Self::Damaged => {}
        }
    }
}

impl Group {
    /// Returns whether the `InstallPages` entry with this header can be applied now, and otherwise starts its
    /// load. That needs the earlier entries in the store, so it waits unless this `is_first_in_turn`.
    pub(super) fn prepare_install(
        &mut self,
        header: RecordHeader,
        is_first_in_turn: bool,
        context: &TurnContext<'_, '_>,
    ) -> Result<bool, Error> {
        let engine = self.log().engine().map(Arc::clone);
        let (StateMachine::Data(shard), Some(engine)) = (&mut self.machine, engine) else {
            unreachable!("pages were installed outside a shard");
        };
        if let PageInstall::Loaded(result) = std::mem::take(&mut self.page_install) {
            if matches!(*result, Err(Error::Corruption { .. })) {
                self.page_install = PageInstall::Damaged;
            }
            shard.loaded = Some(Box::new((*result)?));
            Mark::PagesInstalled.reach();
            return Ok(true);
        }
        if shard.meta().staged.pages == 0 || !is_first_in_turn {
            return Ok(shard.meta().staged.pages == 0);
        }

        let (view, pages) = (
            engine.view()?,
            PageLoad::new(shard, header, context.observe),
        );
        let options = context.bounds.load_options(&shard.injected_bugs());
        let mut load = BackgroundLoad::new(&engine, options);
        load.start_step(move |loader| pages.run(&*view, loader));
        self.page_install = PageInstall::Loading(Box::new(load));
        Mark::PagesLoading.reach();
        Ok(false)
    }

    /// Queues the installation of the staged pages, unless one is on its way.
    pub(super) fn enqueue_install(&mut self) {
        let is_proposed = self.proposed_install > (self.term(), self.machine.applied());
        if self.has_applied_in_term() && !is_proposed && !self.queue.contains(&Op::InstallPages) {
            self.enqueue(Op::InstallPages);
        }
    }

    /// Whether this replica must accept no more entries until its load has ended. Entries stay in memory
    /// until they are applied.
    pub(crate) fn is_install_behind(&self) -> bool {
        let bytes_max = (WAITING_PAGES_MAX * SNAPSHOT_PAGE_BYTES_MAX) as u64;
        self.page_install.is_waiting() && self.log().bytes_after(self.machine.applied()) > bytes_max
    }

    /// Whether this replica waits for a read or a load, and must be polled with [`Group::poll_background`].
    pub(crate) fn awaits_background(&self) -> bool {
        self.awaits_spilled_entries()
            || self.page_install.is_waiting()
            || self.download.is_loading()
    }

    /// Continues the work that waited for the reads and loads that have ended.
    pub(crate) fn poll_background(&mut self, now: Now) {
        self.send_spilled_entries();
        self.page_install.poll(now);
        self.download.poll_load();
    }
}
