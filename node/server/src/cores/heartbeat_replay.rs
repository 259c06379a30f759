//! Repeats a core's last Raft heartbeats and pulses while it computes one long turn, such as a write of 30,000 members.
//!
//! The core cannot send any meanwhile, so all groups that it leads would hold elections, and those that it
//! follows could lose their quorum. A repeat is safe, because links may duplicate and delay any message.
//!
//! Only a core that uses CPU time is covered. One that waits for a disk must lose its leadership.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Instant;

use meridian_core::api::peer_message::PeerMessage;
use meridian_core::ids::{GroupId, NodeId, ShardId};
use parking_lot::Mutex;
use raft::eraftpb::MessageType;

use super::InboxDepth;
use crate::limits::{
    HEARTBEAT_REPLAY_AGE_TICKS, HEARTBEAT_REPLAY_INTERVAL, HEARTBEAT_REPLAY_TIME_MAX,
};
use crate::links::Links;

/// Each message with its age in the core's ticks, which do not pass during a long turn.
type SentHeartbeats = BTreeMap<(NodeId, Recipient), (u32, PeerMessage)>;

/// The part of a node that a heartbeat or a pulse is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Recipient {
    Group(GroupId),
    CoreOf(ShardId),
}

/// The last heartbeat, or response to one, that a core has sent to each node in each group, and its last pulses.
#[derive(Debug, Default)]
pub(super) struct LastHeartbeats(Mutex<SentHeartbeats>);

impl LastHeartbeats {
    pub(super) fn record(&self, node: NodeId, sent: &PeerMessage) {
        let recipient = if let PeerMessage::Pulse(pulse) = sent {
            Recipient::CoreOf(pulse.shard)
        } else if let PeerMessage::Raft { group, message } = sent
            && matches!(
                message.get_msg_type(),
                MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
            )
        {
            Recipient::Group(*group)
        } else {
            return;
        };
        self.0.lock().insert((node, recipient), (0, sent.clone()));
    }

    /// Counts one of the core's ticks, and forgets the groups in which it has stopped sending.
    pub(super) fn tick(&self) {
        self.0.lock().retain(|_, (age, _)| {
            *age += 1;
            *age < HEARTBEAT_REPLAY_AGE_TICKS
        });
    }

    fn by_node(&self) -> BTreeMap<NodeId, Vec<PeerMessage>> {
        let mut messages: BTreeMap<NodeId, Vec<PeerMessage>> = BTreeMap::new();
        for ((node, _), (_, message)) in &*self.0.lock() {
            messages.entry(*node).or_default().push(message.clone());
        }
        messages
    }
}

/// The CPU time of one thread, which any other thread can read.
pub(super) struct ThreadCpuTime(File);

impl ThreadCpuTime {
    pub(super) fn of_current_thread() -> std::io::Result<Self> {
        File::open("/proc/thread-self/stat").map(Self)
    }

    /// Returns the user and system time in clock ticks, or `None` once the thread has ended.
    fn ticks(&self) -> Option<u64> {
        let mut buffer = [0; 512];
        let length = self.0.read_at(&mut buffer, 0).ok()?;
        let (_, after_name) = str::from_utf8(buffer.get(..length)?)
            .ok()?
            .rsplit_once(')')?;

        let mut times = after_name.split_whitespace().skip(11);
        let mut next = || times.next()?.parse::<u64>().ok();
        Some(next()? + next()?)
    }
}

/// The activity of a core since the previous check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CoreActivity {
    Turning,
    Computing,
    /// It waits, or has computed for so long that it may never finish.
    Stuck,
}

/// A core's counters at the previous check.
#[derive(Debug)]
struct CoreProgress {
    turns: usize,
    cpu_ticks: u64,
    turn_seen_at: Instant,
}

impl CoreProgress {
    fn update(&mut self, turns: usize, cpu_ticks: u64, now: Instant) -> CoreActivity {
        let has_used_cpu = std::mem::replace(&mut self.cpu_ticks, cpu_ticks) != cpu_ticks;
        if std::mem::replace(&mut self.turns, turns) != turns {
            self.turn_seen_at = now;
            CoreActivity::Turning
        } else if has_used_cpu && now.duration_since(self.turn_seen_at) < HEARTBEAT_REPLAY_TIME_MAX
        {
            CoreActivity::Computing
        } else {
            CoreActivity::Stuck
        }
    }
}

/// Watches one core until its thread ends.
pub(super) async fn replay_during_long_turns(
    heartbeats: Arc<LastHeartbeats>,
    depth: Arc<InboxDepth>,
    cpu_time: ThreadCpuTime,
    links: Weak<Links>,
) {
    let mut progress = CoreProgress {
        turns: 0,
        cpu_ticks: 0,
        turn_seen_at: Instant::now(),
    };
    loop {
        tokio::time::sleep(HEARTBEAT_REPLAY_INTERVAL).await;
        let Some((cpu_ticks, links)) = cpu_time.ticks().zip(links.upgrade()) else {
            return;
        };

        let (turns, now) = (depth.turns.load(Ordering::Relaxed), Instant::now());
        if progress.update(turns, cpu_ticks, now) == CoreActivity::Computing {
            for (node, messages) in heartbeats.by_node() {
                links.send(node, messages);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CoreActivity::{Computing, Stuck, Turning};
    use super::*;

    #[test]
    fn core_is_covered_only_while_it_computes_and_for_a_limited_time() {
        let start = Instant::now();
        let mut progress = CoreProgress {
            turns: 0,
            cpu_ticks: 0,
            turn_seen_at: start,
        };
        let late = start + HEARTBEAT_REPLAY_TIME_MAX;

        let checks = [
            (1, 0, start),
            (1, 9, start),
            (1, 9, start),
            (1, 19, late),
            (2, 29, late),
            (2, 39, late),
        ];
        let seen = checks.map(|(turns, ticks, now)| progress.update(turns, ticks, now));
        assert_eq!(seen, [Turning, Computing, Stuck, Stuck, Turning, Computing]);
    }

    #[test]
    fn only_the_heartbeats_and_pulses_of_recent_ticks_are_repeated() {
        let heartbeats = LastHeartbeats::default();
        for (node, kind) in [(1, MessageType::MsgHeartbeat), (2, MessageType::MsgAppend)] {
            let mut message = Box::new(raft::eraftpb::Message::default());
            message.set_msg_type(kind);
            let group = GroupId::CONTROL;
            heartbeats.record(NodeId(node), &PeerMessage::Raft { group, message });
        }
        let pulse = meridian_core::api::pulse::Pulse {
            boot: 1,
            core_index: 0,
            core_count: 1,
            shard: ShardId(0),
        };
        heartbeats.record(NodeId(3), &PeerMessage::Pulse(pulse));
        assert!(heartbeats.by_node().into_keys().eq([NodeId(1), NodeId(3)]));

        (0..HEARTBEAT_REPLAY_AGE_TICKS).for_each(|_| heartbeats.tick());
        assert!(heartbeats.by_node().is_empty());
    }

    #[test]
    fn cpu_time_grows_while_its_thread_computes() {
        let time = ThreadCpuTime::of_current_thread().unwrap();
        let before = time.ticks().unwrap();
        assert!((0..10_000_000).any(|_| time.ticks().unwrap() > before));
    }
}
