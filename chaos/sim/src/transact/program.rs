//! The programs (sequences of reads and writes) that simulated transactions run, and the keys that
//! they use.
//!
//! Each key belongs to the zone whose clients write it, because strict serializability is
//! guaranteed within a zone. Most workloads use only a few keys, so that transactions conflict. The
//! list workload switches to new keys every few seconds, so that the lists stay short.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::catalog::shard_of;
use meridian_core::ids::ShardId;
use rand::rngs::SmallRng;

use crate::rng::{RandomDraws, SEC};

/// The number of accounts per zone in the bank-transfer workload.
pub const ACCOUNTS: u64 = 6;

/// The balance of a bank account, and of each of the two balances in a write-skew pair, before its
/// first write.
pub const OPENING_BALANCE: i64 = 100;

const LISTS: u64 = 5;
const REGISTERS: u64 = 5;
const PAIRS: u64 = 3;

const FORK_KEYS: u64 = 3;

/// The interval after which the list-append and write-skew workloads switch to new keys. The
/// long-fork workload switches four times as often.
const KEY_ROTATION_NS: u64 = 12 * SEC;

/// The interval after which the phantom workload switches to a new, empty group.
const CLAIM_ROTATION_NS: u64 = 3 * SEC;

/// How long all clients claim a new group. A phantom needs two claims of an empty group that overlap.
const CLAIM_RUSH_NS: u64 = SEC / 8;

/// One read or write of a list or register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyAccess {
    /// The number of the list or register that is accessed.
    pub key: u64,
    /// The value to append or write, or `None` for a read.
    pub write: Option<u64>,
}

/// The way in which a transaction performs its reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnReadMode {
    /// The keys are read one after the other, and validated when the transaction commits.
    Interactive,
    /// The keys are read from a view.
    View,
    /// The keys are read inside a one-shot transaction, or by a plain operation if there is only
    /// one step.
    OneShot,
}

/// The operations of one simulated transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnProgram {
    /// Appends to lists and reads them.
    Lists(TxnReadMode, Vec<KeyAccess>),
    /// Writes registers and reads them.
    Registers(TxnReadMode, Vec<KeyAccess>),
    /// A compare-and-swap. If a register holds the value that this client last saw, writes that
    /// register and a second one. Otherwise reads both.
    Swap {
        /// The register that is compared.
        key: u64,
        /// The value that the register is expected to hold.
        expected: u64,
        /// The second register, which is written or read together with the compared one.
        other: u64,
        /// The values to write to the first and the second register.
        writes: [u64; 2],
    },
    /// Transfers money between two accounts.
    Transfer {
        /// The source account.
        from: u64,
        /// The destination account.
        to: u64,
        /// The amount to transfer.
        amount: i64,
    },
    /// Reads all bank accounts, so that their total can be checked.
    Audit(TxnReadMode),
    /// Withdraws from one side of a pair of balances, if the sum of both sides covers the amount.
    /// This tests for write skew.
    Withdraw {
        /// The number that identifies the pair of balances.
        pair: u64,
        /// Which of the pair's two balances to withdraw from: 0 or 1.
        side: u64,
        /// The amount to withdraw.
        amount: i64,
    },
    /// Reads both balances of a pair that `Withdraw` updates, to detect write skew.
    ReadPair(u64, TxnReadMode),
    /// Scans a group of keys with a common prefix, and claims the group by inserting a key if it is
    /// empty. Otherwise it may release the group by deleting that key. This tests for phantoms.
    Claim {
        /// The number that identifies the group of keys to scan.
        group: u64,
        /// A unique number that names the key to insert if the group is empty.
        name: u64,
    },
    /// Scans, from a read-only snapshot, a group of keys that `Claim` inserts into. At most one key
    /// may exist.
    ScanGroup(u64),
    /// Writes one key of a group of keys that other transactions read together. This tests for long
    /// forks, in which two readers see independent writes in opposite orders.
    ForkWrite {
        /// The number that identifies the group of keys that are read together.
        group: u64,
        /// The number of the key within the group.
        key: u64,
    },
    /// Reads all keys of a group that `ForkWrite` writes, to detect the long-fork anomaly. These
    /// keys are written once.
    ForkRead(u64, TxnReadMode),
}

impl TxnProgram {
    /// Returns whether the program may write anything.
    pub fn has_writes(&self) -> bool {
        match self {
            Self::Lists(_, steps) | Self::Registers(_, steps) => {
                steps.iter().any(|step| step.write.is_some())
            }
            Self::Swap { .. }
            | Self::Transfer { .. }
            | Self::Withdraw { .. }
            | Self::Claim { .. }
            | Self::ForkWrite { .. } => true,
            Self::Audit(_) | Self::ReadPair(..) | Self::ScanGroup(_) | Self::ForkRead(..) => false,
        }
    }

    /// Generates a random transaction of the bank workload: a transfer between two accounts, or a
    /// read of all accounts.
    pub fn draw_bank(rng: &mut SmallRng) -> Self {
        if rng.chance(0.7) {
            Self::draw_transfer(rng)
        } else {
            Self::Audit(draw_read_mode(rng, 0.6))
        }
    }

    fn draw_transfer(rng: &mut SmallRng) -> Self {
        let from = rng.between(0, ACCOUNTS);
        Self::Transfer {
            from,
            to: (from + 1 + rng.between(0, ACCOUNTS - 1)) % ACCOUNTS,
            amount: to_signed(1 + rng.between(0, 40)),
        }
    }

    /// Generates a random program from any of the workloads. `next_value` returns a unique value on
    /// each call.
    pub fn draw(rng: &mut SmallRng, now: u64, mut next_value: impl FnMut() -> u64) -> Self {
        let rotation = now / KEY_ROTATION_NS;
        let group = now / CLAIM_ROTATION_NS;
        if now % CLAIM_ROTATION_NS < CLAIM_RUSH_NS {
            let name = next_value();
            return Self::Claim { group, name };
        }

        match rng.between(0, 100) {
            0..30 => {
                let mode = draw_read_mode(rng, 0.2);
                let steps = draw_steps(rng, rotation * LISTS, LISTS, &mut next_value);
                Self::Lists(mode, drop_view_writes(mode, steps))
            }
            30..50 => {
                let mode = match rng.between(0, 10) {
                    0..5 => TxnReadMode::Interactive,
                    5..7 => TxnReadMode::View,
                    _ => TxnReadMode::OneShot,
                };
                let steps = draw_steps(rng, 0, REGISTERS, &mut next_value);
                Self::Registers(mode, drop_view_writes(mode, steps))
            }
            50..55 => Self::Swap {
                key: rng.between(0, REGISTERS),
                expected: 0,
                other: REGISTERS + rng.between(0, 2),
                writes: [next_value(), next_value()],
            },
            55..67 => Self::draw_transfer(rng),
            67..73 => Self::Audit(draw_read_mode(rng, 0.6)),
            73..80 => Self::Withdraw {
                pair: rotation * PAIRS + rng.between(0, PAIRS),
                side: rng.between(0, 2),
                amount: to_signed(90 + rng.between(0, 60)),
            },
            80..83 => {
                let mode = draw_read_mode(rng, 0.5);
                Self::ReadPair(rotation * PAIRS + rng.between(0, PAIRS), mode)
            }
            83..91 => Self::Claim {
                group,
                name: next_value(),
            },
            91..94 => Self::ScanGroup(group),
            94..97 => Self::ForkWrite {
                group: now / (KEY_ROTATION_NS / 4),
                key: rng.between(0, FORK_KEYS),
            },
            _ => Self::ForkRead(now / (KEY_ROTATION_NS / 4), draw_read_mode(rng, 0.6)),
        }
    }

    /// Returns read-only transactions that together read all lists, registers and accounts that
    /// exist at `now`, from one snapshot.
    pub fn read_everything(now: u64) -> [Self; 3] {
        let read = |key| KeyAccess { key, write: None };
        let lists = (now / KEY_ROTATION_NS + 1) * LISTS;
        [
            Self::Lists(TxnReadMode::View, (0..lists).map(read).collect()),
            Self::Registers(TxnReadMode::View, (0..REGISTERS + 2).map(read).collect()),
            Self::Audit(TxnReadMode::View),
        ]
    }

    /// Returns whether the program writes nothing.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Lists(_, steps) | Self::Registers(_, steps) => {
                steps.iter().all(|step| step.write.is_none())
            }
            Self::Audit(_) | Self::ReadPair(..) | Self::ScanGroup(_) | Self::ForkRead(..) => true,
            Self::Swap { .. }
            | Self::Transfer { .. }
            | Self::Withdraw { .. }
            | Self::Claim { .. }
            | Self::ForkWrite { .. } => false,
        }
    }

    /// Returns the way in which the program performs its reads.
    pub const fn read_mode(&self) -> TxnReadMode {
        match self {
            Self::Lists(mode, _)
            | Self::Registers(mode, _)
            | Self::Audit(mode)
            | Self::ReadPair(_, mode)
            | Self::ForkRead(_, mode) => *mode,
            Self::ScanGroup(_) => TxnReadMode::View,
            Self::Swap { .. } | Self::ForkWrite { .. } => TxnReadMode::OneShot,
            Self::Transfer { .. } | Self::Withdraw { .. } | Self::Claim { .. } => {
                TxnReadMode::Interactive
            }
        }
    }

    /// Returns the keys that the program reads individually, without duplicates.
    pub fn read_keys(&self, zone: usize) -> Vec<Bytes> {
        let keys: Vec<Bytes> = match self {
            Self::Lists(_, steps) => steps.iter().map(|step| list_key(zone, step.key)).collect(),
            Self::Registers(_, steps) => steps
                .iter()
                .filter(|step| step.write.is_none())
                .map(|step| register_key(zone, step.key))
                .collect(),
            Self::Transfer { from, to, .. } => {
                vec![account_key(zone, *from), account_key(zone, *to)]
            }
            Self::Audit(_) => (0..ACCOUNTS)
                .map(|number| account_key(zone, number))
                .collect(),
            Self::Withdraw { pair, .. } | Self::ReadPair(pair, _) => {
                vec![pair_key(zone, *pair, 0), pair_key(zone, *pair, 1)]
            }
            Self::ForkRead(group, _) => (0..FORK_KEYS)
                .map(|key| fork_key(zone, *group, key))
                .collect(),
            Self::Swap { .. }
            | Self::Claim { .. }
            | Self::ScanGroup(_)
            | Self::ForkWrite { .. } => Vec::new(),
        };
        let mut unique = Vec::new();
        for key in keys {
            if !unique.contains(&key) {
                unique.push(key);
            }
        }
        unique
    }

    /// Returns the prefix that the program scans, if any.
    pub fn scan_prefix(&self, zone: usize) -> Option<Bytes> {
        match self {
            Self::Claim { group, .. } | Self::ScanGroup(group) => Some(group_prefix(zone, *group)),
            Self::Lists(..)
            | Self::Registers(..)
            | Self::Swap { .. }
            | Self::Transfer { .. }
            | Self::Audit(_)
            | Self::Withdraw { .. }
            | Self::ReadPair(..)
            | Self::ForkWrite { .. }
            | Self::ForkRead(..) => None,
        }
    }
}

fn draw_read_mode(rng: &mut SmallRng, view_share: f64) -> TxnReadMode {
    if rng.chance(view_share) {
        TxnReadMode::View
    } else {
        TxnReadMode::Interactive
    }
}

/// Turns all writes in `steps` into reads if the transaction reads from a view.
fn drop_view_writes(mode: TxnReadMode, mut steps: Vec<KeyAccess>) -> Vec<KeyAccess> {
    if mode == TxnReadMode::View {
        for step in &mut steps {
            step.write = None;
        }
    }
    steps
}

fn draw_steps(
    rng: &mut SmallRng,
    first: u64,
    key_count: u64,
    next_value: &mut impl FnMut() -> u64,
) -> Vec<KeyAccess> {
    let count = rng.between(1, 5);
    let mut steps: Vec<KeyAccess> = Vec::new();
    for _ in 0..count {
        let key = first + rng.between(0, key_count);
        let write = rng.chance(0.5).then(&mut *next_value);
        let conflicts = steps
            .iter()
            .any(|step| step.key == key && (step.write.is_some() || write.is_some()));
        if !conflicts {
            steps.push(KeyAccess { key, write });
        }
    }
    steps
}

fn to_signed(value: u64) -> i64 {
    value.saturating_as::<i64>()
}

/// Returns the key of a list in the list-append workload.
pub fn list_key(zone: usize, number: u64) -> Bytes {
    Bytes::from(format!("x/{zone}/l/{number:04}"))
}

/// Returns the key of a register in the transactional read/write workload.
pub fn register_key(zone: usize, number: u64) -> Bytes {
    Bytes::from(format!("x/{zone}/r/{number:02}"))
}

/// Returns the key of an account in the bank-transfer workload.
pub fn account_key(zone: usize, number: u64) -> Bytes {
    Bytes::from(format!("x/{zone}/a/{number:02}"))
}

/// Returns the key of one of the two balances of a pair in the write-skew workload.
pub fn pair_key(zone: usize, pair: u64, side: u64) -> Bytes {
    Bytes::from(format!("x/{zone}/w/{pair:04}/{side}"))
}

/// Returns the common prefix of a group of keys in the phantom workload, where at most one key of
/// each group may exist.
pub fn group_prefix(zone: usize, group: u64) -> Bytes {
    Bytes::from(format!("x/{zone}/p/{group}/"))
}

/// Returns one key of a group of keys that the long-fork workload writes separately and reads
/// together.
pub fn fork_key(zone: usize, group: u64, key: u64) -> Bytes {
    Bytes::from(format!("x/{zone}/f/{group:04}/{key}"))
}

/// Returns whether `key` comes from [`fork_key`]. Its value has one byte, so a metadata read returns it.
pub fn is_fork_key(key: &[u8]) -> bool {
    key.split(|byte| *byte == b'/').nth(2) == Some(b"f")
}

/// Returns the shard that stores `key`.
pub fn shard(key: &[u8], shards: u16) -> ShardId {
    shard_of(key, shards)
}

/// Returns whether `key` belongs to one of the transaction workloads.
pub fn is_transactional(key: &[u8]) -> bool {
    key.starts_with(b"x/")
}
