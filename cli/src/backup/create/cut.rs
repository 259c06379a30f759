//! Copies a cut: all shards of a keyspace at one point in time.
//!
//! Invariant: all shards of a cut come from the same view. If a view is lost, the shards that were
//! completely copied from it serve as bases for the next attempt, but are never part of the next
//! cut as they are. Otherwise, one shard could contain a write while another is missing the write
//! that caused it.

use futures::{StreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{Id, Shard};
use meridian_client::Client;
use meridian_client::proto::admin::v1 as wire;

use super::super::SHARDS_AT_ONCE;
use super::super::dest::Dest;
use super::super::nodes::Nodes;
use super::super::reading::Reading;
use super::super::viewed::Viewed;
use super::shard::{Source, Stop};
use crate::exit::Failure;

/// Maximum number of views to open for one cut. A view is lost when any node that holds a part of
/// it fails.
const VIEWS_MAX: u32 = 10;

pub(super) struct Cutting<'a> {
    pub(super) dest: &'a Dest,
    pub(super) bar: &'a ProgressBar,
    pub(super) client: &'a Client,
    pub(super) keyspace: &'a wire::Keyspace,
    pub(super) id: Id,
    /// Whether to compare the digests of the cut with those of the stored backup (`--check`).
    pub(super) is_checked: bool,
}

pub(super) struct Cut {
    pub(super) time_ms: u64,
    pub(super) shards: Vec<Shard>,
}

impl Cutting<'_> {
    /// Takes a cut of the keyspace and copies it. `bases` contains the copy of each shard from an
    /// earlier cut, if there is one.
    pub(super) async fn run(&self, mut bases: Vec<Option<Shard>>) -> Result<Cut, Failure> {
        let shards = usize::try_from(self.keyspace.shards).unwrap_or(usize::MAX);
        bases.resize(shards, None);
        let nodes = Nodes::of(&self.client.admin(), &self.client.zone());
        for attempt in 0..VIEWS_MAX {
            let time_ms = self.client.time_ms().await?;
            let view = self.client.view().await?;
            let viewed = Viewed {
                nodes: &nodes,
                keyspace: &self.keyspace.name,
                view: view.token(),
            };
            let source = Source {
                dest: self.dest,
                bar: self.bar,
                viewed,
                id: self.id,
                attempt,
            };
            let copied = tokio::select! {
                copied = self.copy(&source, &bases) => copied,
                () = viewed.keep_open(self.keyspace.shards) => unreachable!("the snapshot keep-alive loop never returns"),
            };
            if let Err(error) = view.close().await {
                self.bar.println(format!(
                    "note: could not release the backup's read snapshot, so it stays open until it times out: {error}"
                ));
            }
            let mut is_whole = true;
            for (base, copied) in bases.iter_mut().zip(copied) {
                match copied {
                    Ok(shard) => *base = Some(shard),
                    Err(Stop::ViewLost) => is_whole = false,
                    Err(Stop::Failed(failure)) => return Err(failure),
                }
            }
            if is_whole {
                let shards = bases.into_iter().flatten().collect();
                return Ok(Cut { time_ms, shards });
            }
        }
        Err(Failure::other(format!(
            "cannot back up keyspace {}: the backup was interrupted {VIEWS_MAX} times in a row because the nodes lost the snapshot \
             that it was reading; check `kv status` for nodes that are restarting, down or low on disk space",
            self.keyspace.name
        )))
    }

    async fn copy(&self, source: &Source<'_>, bases: &[Option<Shard>]) -> Vec<Result<Shard, Stop>> {
        let copied = (0..).zip(bases).map(|(shard, base)| async move {
            let copied = source.copy(shard, base.as_ref()).await?;
            if self.is_checked {
                return self.checked(source, shard, copied).await;
            }
            Ok(copied)
        });
        stream::iter(copied)
            .buffered(SHARDS_AT_ONCE)
            .collect()
            .await
    }

    /// Reads a stored shard back, and compares its digest with the digest that the nodes compute
    /// for the same view.
    async fn checked(
        &self,
        source: &Source<'_>,
        number: u32,
        mut shard: Shard,
    ) -> Result<Shard, Stop> {
        let there = source.viewed.digest(number).await?;
        let stored = Reading::of(self.dest, &shard).tally().await?;
        if there != stored.digest {
            let keyspace = &self.keyspace.name;
            return Err(Stop::Failed(Failure::other(format!(
                "the backup of shard {number} of keyspace {keyspace} does not match the cluster: the cluster's data has checksum \
                 {there}, but the backup has checksum {}",
                stored.digest
            ))));
        }
        shard.digest = Some(there);
        Ok(shard)
    }
}
