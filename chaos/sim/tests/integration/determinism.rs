//! Checks that the simulator is deterministic: two runs of the same seed produce byte-identical
//! traces.
//!
//! A trace contains every event with its time, and a hash of every message.

use std::io::Write;
use std::sync::Arc;

use meridian_core::config::InjectedBugs;
use meridian_sim::run::run;
use meridian_sim::scenario::{RunOptions, ScenarioKind, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;
use parking_lot::Mutex;

/// An in-memory trace output that remains readable after the `TraceWriter` that wrote to it is dropped.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn record_trace(seed: u64, alters: ScenarioToggle, topology: Topology) -> Vec<u8> {
    let buffer = SharedBuffer::default();
    let options = RunOptions {
        wan: ScenarioToggle::BySeed,
        steady: ScenarioToggle::Never,
        early_end: ScenarioToggle::Never,
        get_rounds: ScenarioToggle::BySeed,
        features: ScenarioToggle::BySeed,
        kind: ScenarioKind::Ordinary,
        seed,
        seconds: 12,
        topology: Some(topology),
        mode: meridian_core::catalog::Mode::Async,
        alters,
        members: meridian_sim::scenario::ScenarioToggle::BySeed,
        backups: meridian_sim::scenario::ScenarioToggle::Always,
        retires: meridian_sim::scenario::ScenarioToggle::BySeed,
        caches: meridian_sim::scenario::ScenarioToggle::BySeed,
        corruption: meridian_sim::scenario::ScenarioToggle::BySeed,
        deaths: meridian_sim::scenario::ScenarioToggle::BySeed,
        splits: meridian_sim::scenario::ScenarioToggle::BySeed,
        injected_bugs: InjectedBugs::default(),
    };
    let report = run(
        options,
        TraceWriter::with_writer(Box::new(buffer.clone()), false),
    );
    assert!(report.violation.is_none(), "{:?}", report.violation);
    let bytes = buffer.0.lock().clone();
    assert!(bytes.len() > 100_000, "a trace of {} bytes", bytes.len());
    bytes
}

fn assert_deterministic(seed: u64, topology: Topology) {
    assert_deterministic_with_alters(seed, ScenarioToggle::Never, topology);
}

fn assert_deterministic_with_alters(seed: u64, alters: ScenarioToggle, topology: Topology) {
    let (first, second) = (
        record_trace(seed, alters, topology),
        record_trace(seed, alters, topology),
    );
    let lines = first
        .split(|byte| *byte == b'\n')
        .zip(second.split(|byte| *byte == b'\n'));
    for (number, (first_line, second_line)) in lines.enumerate() {
        assert_eq!(
            String::from_utf8_lossy(first_line),
            String::from_utf8_lossy(second_line),
            "line {}",
            number + 1
        );
    }
    assert_eq!(first.len(), second.len());
}

#[test]
fn same_seed_produces_the_same_trace_with_single_node_zones() {
    assert_deterministic(11, Topology::THREE_BY_ONE);
}

#[test]
fn same_seed_produces_the_same_trace_with_three_node_zones() {
    assert_deterministic(12, Topology::THREE_BY_THREE);
}

#[test]
fn same_seed_produces_the_same_trace_in_a_single_zone() {
    assert_deterministic(13, Topology::ONE_BY_THREE);
}

#[test]
fn same_seed_produces_the_same_trace_when_the_keyspace_is_altered() {
    assert_deterministic_with_alters(16, ScenarioToggle::Always, Topology::THREE_BY_ONE);
}

#[test]
fn different_seeds_produce_different_traces() {
    assert_ne!(
        record_trace(14, ScenarioToggle::Never, Topology::ONE_BY_THREE),
        record_trace(15, ScenarioToggle::Never, Topology::ONE_BY_THREE)
    );
}
