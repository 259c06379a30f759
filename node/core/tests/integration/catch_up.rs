//! Tests for a zone that catches up after a network partition.
//!
//! The zone must receive the complete backlog. Each turn may merge only a small part of it, so that
//! concurrent client requests are not delayed for long.

use meridian_core::limits::MERGE_TURN_BYTES;

use crate::three_zones::SimulatedZones;

/// The number of writes that the isolated zone misses. They fill several replication messages, and
/// exceed the sender's in-memory cache of recent writes.
const MISSED_WRITES: usize = 4_000;

/// An upper bound on the bytes written to the store per byte of a replicated write. It covers the
/// Raft log, the key's record, the replication backlog, the op id and the indexes.
const WRITE_AMPLIFICATION_MAX: usize = 8;

/// Returns a cluster in which zone 3 was isolated while the other zones wrote, and has just been
/// reconnected.
fn cluster_with_backlog() -> SimulatedZones {
    let mut world = SimulatedZones::new(1);
    world.isolated[2] = true;
    let value = "v".repeat(600);
    for n in 0..MISSED_WRITES {
        world.write(n % 2, &format!("key{n}"), &value).unwrap();
    }
    world.run(2_000);
    world.isolated[2] = false;
    world.turn_bytes_max = 0;
    world
}

#[test]
fn backlog_is_merged_completely_in_small_turns() {
    let mut world = cluster_with_backlog();
    world.run(60_000);
    world.assert_equal_digests();
    assert_eq!(
        world
            .siblings(2, &format!("key{}", MISSED_WRITES - 1))
            .len(),
        1
    );
    let max_bytes = world.turn_bytes_max;
    assert!(
        max_bytes <= MERGE_TURN_BYTES * WRITE_AMPLIFICATION_MAX,
        "{max_bytes} bytes in a turn"
    );
}

#[test]
fn zone_accepts_and_replicates_writes_while_it_catches_up() {
    let mut world = cluster_with_backlog();
    for n in 0..20 {
        world.run(50);
        world.write(2, &format!("own{n}"), "meanwhile").unwrap();
    }
    world.run(60_000);
    world.assert_equal_digests();
    for n in 0..20 {
        assert_eq!(world.converged_values(&format!("own{n}")), ["meanwhile"]);
    }
}

/// A zone of one node applies a proposal in the same turn that proposes it, so there is no work to
/// defer to a later turn. See the `single_replica` tests.
#[test]
fn local_write_and_replicated_write_that_arrive_together_share_one_turn() {
    let mut world = SimulatedZones::new(1);
    let turns = world.write_during_merge((0, "theirs"), (2, "own"));
    assert_eq!(turns.first(), Some(&(true, true)), "{turns:?}");
    world.run(10_000);
    world.assert_equal_digests();
}
