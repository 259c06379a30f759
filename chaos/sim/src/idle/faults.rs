//! The faults that strike a resting cluster, each with the checks that follow it.

use az::SaturatingAs;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::catalog::Mode;
use meridian_core::ids::GroupId;
use meridian_core::scripted::Envelope;

use super::IdleRun;
use crate::rng::RandomDraws;
use crate::violation::CheckerResult;

/// The time in which nodes notice that a fault has ended, including the relays and the admission of a disk.
const RECOVERY_MS: u64 = 8_000;

/// The interval of pulses.
const PULSE_MS: u64 = 100;

/// The time between two restarts in a crash loop.
const UPTIME_MS: u64 = 300;

/// A fault of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Stop,
    /// It restarts within a pulse interval.
    Restart,
    /// It does so with an empty disk.
    Wipe,
    /// It restarts again and again, each time before it would campaign.
    CrashLoop,
    /// Its core waits for the disk.
    Stall,
    Isolate,
    /// It is isolated for about an election timeout.
    Blip,
    /// Its outgoing messages are lost.
    Mute,
    /// Its incoming messages are lost.
    Deafen,
    /// Its link to one other node is cut.
    CutLink,
    /// Its pulses pass, but the messages of its groups do not, as when a queue overflows.
    DropAppends,
}

const FAULTS: [Fault; 11] = [
    Fault::Stop,
    Fault::Restart,
    Fault::Wipe,
    Fault::CrashLoop,
    Fault::Stall,
    Fault::Isolate,
    Fault::Blip,
    Fault::Mute,
    Fault::Deafen,
    Fault::CutLink,
    Fault::DropAppends,
];

impl IdleRun {
    /// Returns a fault and its victim, which is usually a leader.
    pub(super) fn draw_fault(&mut self) -> (Fault, usize) {
        let has_followers = self.mode == Mode::Sync || self.topology.nodes_of(0).len() > 1;
        let faults = FAULTS
            .into_iter()
            .filter(|fault| has_followers || *fault != Fault::Wipe);
        let fault = self
            .rng
            .pick(&faults.collect::<Vec<_>>())
            .copied()
            .unwrap_or(Fault::Stop);

        let mut candidates: Vec<usize> =
            self.leaders().values().map(|leader| leader.node).collect();
        if fault == Fault::DropAppends || self.rng.chance(0.25) {
            candidates = (0..self.topology.nodes()).collect();
        }
        (fault, self.rng.pick(&candidates).copied().unwrap_or(0))
    }

    pub(super) fn strike(&mut self, fault: Fault, victim: usize) -> CheckerResult {
        match fault {
            Fault::Stop => self.stop(victim)?,
            Fault::Restart | Fault::Wipe => {
                let before = self.leaders();
                if fault == Fault::Wipe {
                    self.cluster.wipe(victim);
                } else {
                    self.cluster.restart(victim);
                }
                self.check_suspicion(&before, victim, Self::run_ms)?;
                self.check_leaders(None)?;
            }
            Fault::CrashLoop => self.crash_loop(victim)?,
            Fault::Stall => self.stall(victim)?,
            Fault::Isolate | Fault::Mute | Fault::Deafen => self.partition(fault, victim)?,
            Fault::Blip => {
                self.cluster.isolate(victim);
                self.cluster.run(self.rng.between(200, 1_200));
                self.cluster.isolated.fill(false);
                self.check_leaders(None)?;
            }
            Fault::CutLink => self.cut_link(victim)?,
            Fault::DropAppends => self.drop_appends(victim)?,
        }

        self.cluster.run(RECOVERY_MS);
        self.check_leaders(None)
    }

    fn run_ms(&mut self, ms: u64) {
        self.cluster.run(ms);
    }

    fn stop(&mut self, victim: usize) -> CheckerResult {
        let before = self.leaders();
        self.cluster.stop(victim);
        self.check_suspicion(&before, victim, Self::run_ms)?;
        self.check_leaders(Some(victim))?;
        self.check_rest()?;

        let write = self.write_without(victim)?;
        self.cluster.start(victim);
        self.cluster.run(RECOVERY_MS);
        write.map_or(Ok(()), |write| self.check_arrival(&write, 0))
    }

    fn crash_loop(&mut self, victim: usize) -> CheckerResult {
        let before = self.leaders();
        self.check_suspicion(&before, victim, |run, ms| {
            for start_ms in (0..ms).step_by(UPTIME_MS.saturating_as()) {
                run.cluster.restart(victim);
                run.cluster.run(UPTIME_MS.min(ms - start_ms));
            }
        })?;
        self.check_leaders(None)
    }

    /// The stalled core counts no ticks, so it still believes that it leads when it resumes.
    fn stall(&mut self, victim: usize) -> CheckerResult {
        let before = self.leaders();
        let pulses = self.copy_pulses(victim);
        let core = self
            .cluster
            .nodes
            .get_mut(victim)
            .and_then(|node| node.core.take());
        let repeats_pulses = self.bugs.rest.pulse_during_disk_stall.is_on();
        self.check_suspicion(&before, victim, |run, ms| {
            for _ in 0..ms / PULSE_MS {
                run.cluster
                    .messages
                    .extend(pulses.iter().filter(|_| repeats_pulses).cloned());
                run.cluster.run(PULSE_MS);
            }
            run.cluster.run(ms % PULSE_MS);
        })?;
        self.check_leaders(Some(victim))?;

        let write = self.write_in_group_of(&before, victim)?;
        if let Some(node) = self.cluster.nodes.get_mut(victim) {
            node.core = core;
        }
        write.map_or(Ok(()), |write| self.check_read(&write, victim))
    }

    fn copy_pulses(&mut self, node: usize) -> Vec<Envelope> {
        let is_pulse = move |sent: &Envelope| {
            sent.from == node && matches!(sent.message, PeerMessage::Pulse(_))
        };
        self.cluster.intercept(is_pulse);
        self.cluster.run(PULSE_MS);
        self.cluster.intercept(|_| false);

        let pulses = self.cluster.intercepted.clone();
        self.cluster.release(|_| true);
        pulses
    }

    fn partition(&mut self, fault: Fault, victim: usize) -> CheckerResult {
        let before = self.leaders();
        for other in (0..self.topology.nodes()).filter(|other| *other != victim) {
            if fault != Fault::Deafen {
                self.cluster.blocked_links.insert((victim, other));
            }
            if fault != Fault::Mute {
                self.cluster.blocked_links.insert((other, victim));
            }
        }

        if fault == Fault::Deafen {
            self.check_step_down(&before, victim)?;
        } else {
            self.check_suspicion(&before, victim, Self::run_ms)?;
        }
        self.check_leaders(Some(victim))?;
        self.cluster.run(self.rng.between(0, 10_000));

        let write = self.write_without(victim)?;
        self.cluster.blocked_links.clear();
        write.map_or(Ok(()), |write| self.check_arrival(&write, 1_000))
    }

    fn cut_link(&mut self, victim: usize) -> CheckerResult {
        let nodes = self.topology.nodes();
        let offset: usize = self.rng.between(1, nodes.saturating_as()).saturating_as();
        let other = (victim + offset.min(nodes - 1)) % nodes;
        self.cluster
            .blocked_links
            .extend([(victim, other), (other, victim)]);

        self.cluster.run(RECOVERY_MS);
        self.check_leaders(None)?;
        self.check_rest()?;
        self.check_replication(500)?;
        self.cluster.blocked_links.clear();
        Ok(())
    }

    fn drop_appends(&mut self, victim: usize) -> CheckerResult {
        self.cluster.intercept(move |sent| {
            [sent.from, sent.to].contains(&victim) && matches!(sent.message, PeerMessage::Raft { group, .. } if group != GroupId::CONTROL)
        });
        let leaders = self.leaders();
        let others = leaders.iter().filter(|(_, leader)| leader.node != victim);
        let shared = others.filter(|(_, leader)| leader.members.contains(&victim));
        let write = match shared.map(|(id, leader)| (*id, leader.node)).next() {
            Some((id, node)) if self.mode == Mode::Sync || self.topology.nodes_of(0).len() > 1 => {
                Some(self.write(id.shard, node, None)?)
            }
            Some(_) | None => None,
        };

        self.cluster.run(3_000);
        self.cluster.intercept(|_| false);
        self.cluster.intercepted.clear();
        write.map_or(Ok(()), |write| self.check_arrival(&write, 500))
    }
}
