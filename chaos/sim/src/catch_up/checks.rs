//! The checks of a catch-up run. They read the replicas' stores, and the mirrors as a client would.

use az::SaturatingAs;
use meridian_core::api::request::{ReadLevel, ReadResult, Response};
use meridian_core::catalog::{Keyspace, Mode, shard_of};
use meridian_core::shard::load_meta;
use meridian_core::shard::records::versions;
use meridian_core::store::keys::ShardPrefix;

use super::CatchUpRun;
use super::writer::{EXPIRING_SHARE_DIVISOR, Overwrite, key_name, write_number};
use crate::node::node_index;
use crate::rng::MS;
use crate::violation::{CheckerResult, Violation};
use crate::wan::requests::{get, value_of};

/// The lag up to which a replica or a zone has caught up. A mirror gets two intervals more.
const LAG_MS_MAX: u64 = 3_000;

/// The number of writes that one measurement of the lag looks for. They cover every shard.
const PROBES: usize = 16;

/// The writes of this many seconds may remain as expired keys, tombstones or op ids. Op ids are kept for
/// ten seconds in any case.
const CLEANUP_S_MAX: u64 = 15;

impl CatchUpRun {
    #[expect(
        clippy::unnecessary_box_returns,
        reason = "checkers return boxed violations"
    )]
    pub(super) fn violation(&self, check: &'static str, message: String) -> Box<Violation> {
        let violation = Violation::new(check, self.cluster.now_ms * MS, message);
        violation.with_details(vec![format!("{:?}", self.plan)])
    }

    /// Returns a write that is older than the allowed lag, and that some copy lacks.
    pub(super) fn overdue_write(&mut self) -> Result<Option<Overwrite>, Box<Violation>> {
        let keyspace = self.keyspace()?;
        let is_mirrored = keyspace.policy.mode == Mode::Snapshot;
        let lag_ms = LAG_MS_MAX + 2 * keyspace.policy.interval_ms * u64::from(is_mirrored);

        let due_ms = self.cluster.now_ms.saturating_sub(lag_ms);
        let due = self
            .writer
            .acked
            .iter()
            .rev()
            .filter(|write| write.at_ms <= due_ms);
        let probes: Vec<Overwrite> = due.take(PROBES).copied().collect();
        self.first_missing(&keyspace, &probes)
    }

    /// Checks that every copy has the last acknowledged write of every key.
    pub(super) fn check_converged(&mut self) -> CheckerResult {
        let count = self.plan.keys.saturating_as::<usize>();
        let last: Vec<Overwrite> = self
            .writer
            .acked
            .iter()
            .rev()
            .take(count)
            .copied()
            .collect();
        let missing = self.first_missing(&self.keyspace()?, &last)?;
        missing.map_or(Ok(()), |write| {
            Err(self.violation(
                "convergence",
                format!("a copy lacks {write:?} after the writes have ended"),
            ))
        })
    }

    /// Checks that no replica has given up the keys that it had before the outage.
    pub(super) fn check_old_keys(&self) -> CheckerResult {
        let keyspace = self.keyspace()?;
        for &write in self.writer.acked.iter().take(PROBES) {
            if let Some(node) = self.replica_without(&keyspace, write)? {
                let message = format!(
                    "n{} has erased a complete copy, and lacks {write:?}",
                    node + 1
                );
                return Err(self.violation("copies", message));
            }
        }
        Ok(())
    }

    /// Checks that no replica has more expired keys, tombstones and op ids than recent writes explain.
    pub(super) fn check_cleanup(&self) -> CheckerResult {
        let keyspace = self.keyspace()?;
        let recent_writes = CLEANUP_S_MAX * self.plan.writes_per_s;
        // Tombstones are kept until the mirrors have confirmed a cut that follows them.
        let mirrored_s = 3 * keyspace.policy.interval_ms / 1_000
            * u64::from(keyspace.policy.mode == Mode::Snapshot);
        let garbage_max =
            (recent_writes + mirrored_s * self.plan.writes_per_s) / EXPIRING_SHARE_DIVISOR;

        for group in &keyspace.groups {
            let in_shard =
                |key: &u64| shard_of(key_name(*key).as_bytes(), keyspace.shards) == group.id.shard;
            let fixed_keys: u64 = (0..self.plan.keys).filter(in_shard).map(|_| 1).sum();
            for node in group.voters.iter().map(|voter| node_index(voter.node())) {
                let Some(meta) = self.read(node, |store| load_meta(store, group.id))? else {
                    return Err(self.violation(
                        "catch-up",
                        format!("n{} has no replica of {}", node + 1, group.id),
                    ));
                };
                let garbage = (meta.keys + meta.tombstones).saturating_sub(fixed_keys);
                if garbage > garbage_max || meta.op_count > recent_writes {
                    let (node, op_ids) = (node + 1, meta.op_count);
                    let message = format!(
                        "n{node} keeps {garbage} expired keys and {op_ids} op ids of {}",
                        group.id
                    );
                    return Err(self.violation("cleanup", message));
                }
            }
        }
        Ok(())
    }

    fn keyspace(&self) -> Result<Keyspace, Box<Violation>> {
        let keyspace = self
            .cluster
            .catalog()
            .keyspaces
            .get(&self.keyspace)
            .cloned();
        keyspace.ok_or_else(|| self.violation("catch-up", "the keyspace has vanished".to_owned()))
    }

    fn first_missing(
        &mut self,
        keyspace: &Keyspace,
        writes: &[Overwrite],
    ) -> Result<Option<Overwrite>, Box<Violation>> {
        for &write in writes {
            let is_mirrored =
                keyspace.policy.mode != Mode::Snapshot || self.is_in_last_mirror(write);
            if !is_mirrored || self.replica_without(keyspace, write)?.is_some() {
                return Ok(Some(write));
            }
        }
        Ok(None)
    }

    /// Returns a node with a replica that has neither `write` nor a later one of its key.
    fn replica_without(
        &self,
        keyspace: &Keyspace,
        write: Overwrite,
    ) -> Result<Option<usize>, Box<Violation>> {
        let key = key_name(write.key);
        let shard = shard_of(key.as_bytes(), keyspace.shards);
        let place = ShardPrefix {
            keyspace: keyspace.id,
            shard,
        };

        let groups = keyspace
            .groups
            .iter()
            .filter(|group| group.id.shard == shard);
        for node in groups
            .flat_map(|group| &group.voters)
            .map(|voter| node_index(voter.node()))
        {
            let set = self.read(node, |store| versions::load(store, place, key.as_bytes()))?;
            let values = set
                .siblings()
                .iter()
                .filter_map(|sibling| sibling.content.value());
            if values.filter_map(write_number).max() < Some(write.number) {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    fn is_in_last_mirror(&mut self, write: Overwrite) -> bool {
        let read = get(self.keyspace, &key_name(write.key), ReadLevel::Eventual);
        let node = self.last_zone().start;
        let id = self.cluster.submit(node, read);
        let response = self.cluster.await_response(id, 5).and_then(Result::ok);
        let mirrored = response
            .filter(|response| matches!(response, Response::Read(ReadResult::Mirrored(..))));
        let value = mirrored.as_ref().and_then(value_of);
        value.as_ref().and_then(write_number) >= Some(write.number)
    }

    fn read<T>(
        &self,
        node: usize,
        read: impl FnOnce(&dyn meridian_storage::Read) -> Result<T, meridian_core::Error>,
    ) -> Result<T, Box<Violation>> {
        let machine = self.cluster.nodes.get(node);
        let result = machine.ok_or_else(|| "it does not exist".to_owned());
        let result =
            result.and_then(|machine| read(&*machine.engine).map_err(|error| error.to_string()));
        result.map_err(|error| {
            self.violation("damage", format!("cannot read n{}: {error}", node + 1))
        })
    }
}
