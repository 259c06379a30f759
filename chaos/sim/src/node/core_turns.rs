//! Runs the turns of a simulated node's cores, and writes their batches to its disk.

use meridian_core::api::inputs_outputs::Observation;
use meridian_core::{Input, Outputs, TurnBatch};
use meridian_storage::Durability;

use super::{PendingSyncedWrite, RunningCore, SimNode};
use crate::rng::RandomDraws;

/// The next step that the simulator must take for a core after running it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextCoreStep {
    /// The core has no work until its next input.
    Idle,
    /// The core must be driven again immediately.
    Continue,
    /// The core started a synced write, and must be called when the write completes after this many
    /// nanoseconds.
    Write(u64),
    /// The core must be stopped because its store failed.
    Stop,
}

impl SimNode {
    /// Queues an input for a core. Returns true if the core can handle it immediately.
    pub fn push(&mut self, core: usize, input: Input) -> bool {
        let Some(slot) = self.slots.get_mut(core) else {
            return false;
        };
        slot.inbox.push(input);
        slot.pending_write.is_none()
    }

    /// Returns the delay after which an idle core must be driven even if it receives no input. Each
    /// wakeup is returned only once.
    pub fn wake_after_ns(&mut self, core: usize, virtual_ns: u64) -> Option<u64> {
        let now = self.clock.now(virtual_ns);
        let is_idle = |slot: &&mut RunningCore| !slot.has_wakeup && slot.pending_write.is_none();
        let slot = self.slots.get_mut(core).filter(is_idle)?;
        let at_ns = slot.core.next_wakeup_ns()?;
        slot.has_wakeup = true;
        Some(at_ns.saturating_sub(now.mono_ns).max(1))
    }

    /// Records that the wakeup returned by `wake_after_ns` has fired.
    pub fn on_wakeup(&mut self, core: usize) {
        if let Some(slot) = self.slots.get_mut(core) {
            slot.has_wakeup = false;
        }
    }

    /// Advances a core by one step: passes it any queued inputs, and then writes or starts to sync
    /// the batch that it produces.
    pub fn advance(&mut self, core: usize, virtual_ns: u64, out: &mut Outputs) -> NextCoreStep {
        let now = self.clock.now(virtual_ns);
        let Some(slot) = self.slots.get_mut(core) else {
            return NextCoreStep::Idle;
        };
        if slot.pending_write.is_some() {
            return NextCoreStep::Idle;
        }
        if !slot.in_turn {
            slot.core.set_clock_bounds(self.clock.bounds(virtual_ns));
            slot.core.set_op_id_stamp(self.clock.stamp_ms(virtual_ns));
            for input in std::mem::take(&mut slot.gets.unserved) {
                slot.core.step(now, input, out);
            }
            for input in slot.inbox.drain(..) {
                let input = if self.has_get_rounds {
                    slot.gets.convert(input)
                } else {
                    input
                };
                slot.core.step(now, input, out);
            }
            slot.in_turn = true;
        }
        let before = out.observations.len();
        let turn = slot.core.turn(now, out);
        slot.gets.collect(out);
        let Some(turn) = turn else {
            if slot.core.is_poisoned() {
                // Nothing from this turn is written or sent.
                out.observations.truncate(before);
                out.messages.clear();
                return NextCoreStep::Stop;
            }
            slot.in_turn = false;
            return if slot.inbox.is_empty() && slot.gets.unserved.is_empty() {
                NextCoreStep::Idle
            } else {
                NextCoreStep::Continue
            };
        };
        match turn.durability {
            Durability::Synced => {
                let applied = out.observations.split_off(before);
                slot.pending_write = Some(PendingSyncedWrite { turn, applied });
                NextCoreStep::Write(self.draw_sync_ns())
            }
            Durability::Buffered => self.write(core, virtual_ns, turn, Vec::new(), out),
        }
    }

    /// Completes the synced write that a core has in progress.
    pub fn finish_write(
        &mut self,
        core: usize,
        virtual_ns: u64,
        out: &mut Outputs,
    ) -> NextCoreStep {
        let Some(PendingSyncedWrite { turn, applied }) = self
            .slots
            .get_mut(core)
            .and_then(|slot| slot.pending_write.take())
        else {
            return NextCoreStep::Idle;
        };
        self.write(core, virtual_ns, turn, applied, out)
    }

    fn write(
        &mut self,
        core: usize,
        virtual_ns: u64,
        turn: TurnBatch,
        applied: Vec<Observation>,
        out: &mut Outputs,
    ) -> NextCoreStep {
        let now = self.clock.now(virtual_ns);
        let position = self.disk.position_of(&turn.batch);
        let result = self.disk.write(&turn.batch, turn.durability);
        let Some(slot) = self.slots.get_mut(core) else {
            return NextCoreStep::Idle;
        };
        if result.is_err() {
            slot.core.on_write_failed(now, out);
            self.record_unconfirmed(position, applied);
            return NextCoreStep::Stop;
        }
        out.observations.extend(applied);
        slot.core.on_batch_written(now, out);
        slot.gets.collect(out);
        self.clock
            .observe_stamp(virtual_ns, slot.core.max_op_id_stamp_ms());
        NextCoreStep::Continue
    }

    /// Returns the mean duration of a synced write, without stalls.
    pub const fn mean_sync_ns(&self) -> u64 {
        self.disk_profile
            .sync_ns_min
            .midpoint(self.disk_profile.sync_ns_max)
            * self.disk_slowdown
    }

    fn draw_sync_ns(&mut self) -> u64 {
        let mut sync = self
            .disk_rng
            .between(self.disk_profile.sync_ns_min, self.disk_profile.sync_ns_max)
            * self.disk_slowdown;
        if self.disk_rng.chance(self.disk_profile.stall_rate) {
            sync += self.disk_rng.between(0, self.disk_profile.stall_ns_max);
        }
        sync + std::mem::take(&mut self.stall_ns)
    }
}
