//! Tests that applying a log entry depends only on the shard's state and the entry, however the
//! entries are grouped into write batches (invariant 10).

use proptest::prelude::*;

use super::*;
use crate::api::lease::{AcquireLeaseOp, LeaseRef};

fn lease(token: u64) -> LeaseRef {
    LeaseRef {
        name: bytes("lease"),
        token,
    }
}

/// Returns a lease operation or an expiry, as selected by `kind`.
fn lease_or_expiry_op(kind: u8, key: Bytes, n: u64, param: u8) -> Op {
    match kind % 12 {
        8 => Op::LeaseAcquire(AcquireLeaseOp {
            name: bytes("lease"),
            ttl_ms: 100,
            owner: u128::from(param % 3),
            waiter: ProposalWaiter::default(),
        }),
        9 => Op::LeaseEnd {
            leases: vec![lease(u64::from(param % 4))],
            waiter: None,
        },
        10 => Op::LeasedWrite {
            lease: lease(u64::from(param % 4)),
            is_local_lease: param.is_multiple_of(2),
            write: WriteOp {
                key,
                content: value("leased"),
                intent: WriteIntent::Blind,
                op_id: OpId {
                    stamp_ms: n,
                    id: u128::from(n) << 32,
                },
                expires_at_ms: None,
                waiter: ProposalWaiter::default(),
            },
        },
        _ => Op::Expire {
            keys: vec![(key, (1..n).map(|n| Dot::new(incarnation(1), n)).collect())],
        },
    }
}

/// Generates one command from each seed. Together, the commands write to every table of the shard.
fn generate_commands(seeds: &[(u8, u8, u8)]) -> Vec<Command> {
    let mut other = TestZone::new(2);
    let mut sent = 0;
    let mut commands = Vec::new();
    for (n, (kind, key, param)) in (1_u64..).zip(seeds) {
        let key = format!("k{}", key % 5);
        let op = match kind % 12 {
            0..=3 => Op::Write(WriteOp {
                key: bytes(&key),
                content: if param % 3 == 0 {
                    Content::Tombstone
                } else {
                    value(&n.to_string())
                },
                intent: if param % 2 == 0 {
                    WriteIntent::Blind
                } else {
                    WriteIntent::Context(CausalContext::new())
                },
                op_id: OpId {
                    stamp_ms: n,
                    id: u128::from(param % 40),
                },
                expires_at_ms: (param % 5 == 0).then_some(n + 3),
                waiter: ProposalWaiter::default(),
            }),
            8..=11 => lease_or_expiry_op(*kind, bytes(&key), n, *param),
            4 | 5 => {
                other.put(&key, "other");
                let effects = other.outbox(incarnation(2), sent);
                sent += 1;
                Op::Merge {
                    incarnation: incarnation(2),
                    first: sent,
                    effects,
                }
            }
            6 => Op::TrimOutbox {
                through: [(incarnation(1), u64::from(*param)), (incarnation(2), 3)]
                    .into_iter()
                    .collect(),
            },
            _ => Op::EvictOpIds {
                through_index: n / 2,
                floor_ms: 0,
            },
        };
        commands.push(Command {
            hlc: Hlc::new(n, 0),
            agreed_ms: None,
            ops: vec![op.clone(), op],
        });
    }
    commands
}

/// Applies `commands` in turns of the given lengths. Returns a hash of each entry's writes, and the
/// final contents of the store.
fn apply_in_turns(commands: &[Command], turns: &[usize]) -> (Vec<u64>, Vec<(Bytes, Bytes)>) {
    let mut zone = TestZone::new(1);
    let mut hashes = Vec::new();
    let mut lengths = turns.iter().copied().chain(std::iter::repeat(1));
    let mut rest = commands;
    while !rest.is_empty() {
        let (turn, later) = rest.split_at(lengths.next().unwrap_or(1).clamp(1, rest.len()));
        rest = later;
        let mut work = WriteWorkspace::new(&zone.engine, true);
        for command in turn {
            zone.index += 1;
            work.begin_entry();
            zone.shard
                .apply(zone.index, command.clone(), &mut work)
                .unwrap();
            hashes.push(work.entry_hash());
        }
        zone.shard.save(&mut work);
        let batch = work.into_batch();
        zone.engine.write(&batch, Durability::Buffered).unwrap();
    }
    zone.check();
    let mut all = Vec::new();
    let end_key = meridian_storage::prefix_end(&[]);
    meridian_storage::Read::scan(&zone.engine, &[], &end_key, &mut |key, value| {
        all.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        std::ops::ControlFlow::Continue(())
    })
    .unwrap();
    (hashes, all)
}

proptest! {
    #[test]
    fn replicas_write_the_same_data_regardless_of_turn_boundaries(
        seeds in prop::collection::vec(any::<(u8, u8, u8)>(), 1..60),
        turns in prop::collection::vec(1..20_usize, 0..10),
    ) {
        let commands = generate_commands(&seeds);
        let one_by_one = apply_in_turns(&commands, &[]);
        prop_assert_eq!(&apply_in_turns(&commands, &[usize::MAX]), &one_by_one);
        prop_assert_eq!(&apply_in_turns(&commands, &turns), &one_by_one);
    }
}

#[test]
fn restart_between_entries_does_not_change_the_results() {
    let seeds: Vec<_> = (0..60_u8)
        .map(|n| (n.wrapping_mul(31), n.wrapping_mul(7), n.wrapping_mul(13)))
        .collect();
    let commands = generate_commands(&seeds);
    let (mut running, mut restarted) = (TestZone::new(1), TestZone::new(1));
    for command in commands {
        let expected = running.apply(command.ops.clone());
        restarted.restart(InjectedBugs::default());
        assert_eq!(restarted.apply(command.ops), expected);
    }
    assert_eq!(running.meta(), restarted.meta());
}
