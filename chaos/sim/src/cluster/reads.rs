//! Executes the reads that a core has released, as late as a driver may.
//!
//! A read with a pinned snapshot runs at any later time. Any other runs at once, or after the batch of its turn
//! has been written.

use bytes::Bytes;
use meridian_causal::{Map, Sibling, SiblingSet};
use meridian_core::Input;
use meridian_core::api::field_selection::FieldSelection;
use meridian_core::api::inputs_outputs::ReleasedRead;
use meridian_core::api::request::{Query, ReadResult, Response};
use meridian_core::catalog::Sharding;
use meridian_core::error::Error;

use super::Cluster;
use super::event::Event;
use crate::rng::RandomDraws;
use crate::violation::{CheckerResult, Violation};

/// The fraction of gets that are compared with the other queries of their key.
const COMPARED_SHARE: f64 = 0.1;

/// A read that waits for the batch of its turn.
#[derive(Debug)]
pub(crate) struct DelayedRead {
    task: ReadTask,
    /// Whether the key had a version without a TTL when the read was released.
    had_lasting_version: bool,
}

/// A read that a core has released.
#[derive(Debug)]
pub(super) struct ReadTask {
    pub(super) node: usize,
    pub(super) boot: u64,
    pub(super) core: usize,
    pub(super) read: ReleasedRead,
}

impl ReadTask {
    pub(crate) fn schedule(self, cluster: &mut Cluster) -> CheckerResult {
        let Self {
            node, boot, core, ..
        } = self;
        if self.read.pinned.is_some() {
            let delay_ns = if cluster.rng.chance(0.8) {
                20_000
            } else {
                cluster.rng.between(0, 3_000_000)
            };
            let read = Box::new((core, self.read));
            cluster
                .queue
                .after(delay_ns, Event::ServeRead { node, boot, read });
            return Ok(());
        }
        let is_writing = cluster
            .nodes
            .get(node)
            .is_some_and(|machine| machine.is_writing(core));
        if !is_writing || cluster.rng.chance(0.3) {
            return self.serve(cluster);
        }

        let is_lasting = |one: &Sibling| {
            one.is_live() && one.content.value().is_some() && one.expires_at_ms.is_none()
        };
        let had_lasting_version = self
            .key_state(cluster)
            .is_some_and(|set| set.siblings().iter().any(is_lasting));
        cluster.delayed_reads.push(DelayedRead {
            task: self,
            had_lasting_version,
        });
        Ok(())
    }

    pub(crate) fn serve(self, cluster: &mut Cluster) -> CheckerResult {
        let Self {
            node, boot, core, ..
        } = self;
        let result = cluster
            .nodes
            .live_cores(node, boot)
            .and_then(|_| self.execute(cluster));
        match result {
            None => Ok(()),
            Some(Ok(result)) if self.read.peer.is_none() => {
                cluster.send_response(self.read.id, Ok(Response::Read(result)));
                self.compare_queries(cluster)
            }
            Some(result) => {
                // The core is in the middle of a step, so it gets the result with its next inputs.
                let (read, result) = (Box::new(self.read), Box::new(result));
                if let Some(machine) = cluster.nodes.get_mut(node) {
                    machine.push(core, Input::ReadFinished { read, result });
                }
                cluster.queue.after(0, Event::WakeCore { node, boot, core });
                Ok(())
            }
        }
    }

    fn execute(&self, cluster: &Cluster) -> Option<Result<ReadResult, Error>> {
        let machine = cluster.nodes.get(self.node)?;
        let known = machine
            .catalog()
            .and_then(|catalog| catalog.sharding_of(self.read.keyspace));
        let sharding = known
            .unwrap_or_else(|| Sharding::by_key(cluster.keyspace().shards_of(self.read.keyspace)));
        Some(machine.serve_read(self.core, &self.read, sharding))
    }

    /// Returns the versions that a read of one key would return now.
    fn key_state(&self, cluster: &Cluster) -> Option<SiblingSet> {
        let mut result = self.execute(cluster)?.ok()?;
        if let ReadResult::Annotated(annotated) = result {
            result = annotated.result;
        }
        if let ReadResult::Key(set) | ReadResult::StampedKey { set, .. } =
            result.without_mirror_stamp()
        {
            Some(set.clone())
        } else {
            None
        }
    }

    /// Checks that the queries for a key's metadata and for some of its fields agree with a get of the whole key.
    fn compare_queries(mut self, cluster: &mut Cluster) -> CheckerResult {
        let Query::Get { key } = self.read.query.clone() else {
            return Ok(());
        };
        let whole = cluster
            .rng
            .chance(COMPARED_SHARE)
            .then(|| self.key_state(cluster));
        let Some(whole) = whole.flatten().filter(|set| {
            set.map()
                .is_none_or(|map| map.kind().is_none() && map.extent().is_none())
        }) else {
            return Ok(());
        };

        let mut names: Vec<Bytes> = fields(&whole).into_iter().map(|(name, _)| name).collect();
        names.dedup();
        names.retain(|_| cluster.rng.chance(0.5));
        let selection = FieldSelection::Named(names.clone());
        let queries = [
            (Query::Metadata { key: key.clone() }, Vec::new()),
            (
                Query::Fields {
                    key,
                    selection,
                    is_stamped: false,
                },
                names,
            ),
        ];
        for (query, names) in queries {
            self.read.query = query;
            let mut expected = fields(&whole);
            expected.retain(|(name, _)| names.contains(name));
            // A selection of fields may return a small map whole.
            let may_be_whole = matches!(self.read.query, Query::Fields { .. });
            let is_expected =
                |found| found == expected || (may_be_whole && found == fields(&whole));
            if let Some(part) = self.key_state(cluster)
                && (live_versions(&part) != live_versions(&whole) || !is_expected(fields(&part)))
            {
                let message = format!(
                    "on n{}, {:?} returned {part:?}, but a get returned {whole:?}",
                    self.node + 1,
                    self.read.query
                );
                return Err(Violation::new("read", cluster.now(), message));
            }
        }
        Ok(())
    }
}

/// Serves the reads that have waited for the batch that a core has just written. One batch can delete a key,
/// but cannot also drop its tombstone.
pub(super) fn serve_delayed_reads(
    cluster: &mut Cluster,
    node: usize,
    core: usize,
) -> CheckerResult {
    let due = cluster.delayed_reads.extract_if(.., |delayed| {
        (delayed.task.node, delayed.task.core) == (node, core)
    });
    for delayed in due.collect::<Vec<_>>() {
        let is_checked = delayed.had_lasting_version
            && cluster.nodes.live_cores(node, delayed.task.boot).is_some();
        if is_checked
            && delayed
                .task
                .key_state(cluster)
                .is_some_and(|set| set.is_empty())
        {
            let message = format!(
                "n{} erased a key between admitting and serving {:?}",
                node + 1,
                delayed.task.read.query
            );
            return Err(Violation::new("read", cluster.now(), message));
        }
        delayed.task.serve(cluster)?;
    }
    Ok(())
}

/// Returns the expiry time of each live version, and whether it is a map.
fn live_versions(set: &SiblingSet) -> Vec<(bool, Option<u64>)> {
    let live = set.siblings().iter().filter(|sibling| sibling.is_live());
    let mut versions: Vec<_> = live
        .map(|one| (one.content.map().is_some(), one.expires_at_ms))
        .collect();
    versions.sort_unstable();
    versions
}

fn fields(set: &SiblingSet) -> Vec<(Bytes, Bytes)> {
    let fields = set.map().into_iter().flat_map(Map::fields);
    fields
        .map(|field| (field.name.clone(), field.value.clone()))
        .collect()
}
