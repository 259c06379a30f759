//! Loads the data of a backup into a hidden keyspace, which does not serve requests yet.
//!
//! Invariant: a load succeeds only once every zone has received every version, and the data that
//! was read matches the manifest.

use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{Digest, Keyspace, Shard, Tally};
use meridian_client::proto::admin::v1 as wire;

use super::super::dest::Dest;
use super::super::nodes::Nodes;
use super::super::reading::{Reading, differs};
use super::super::{SHARDS_AT_ONCE, cluster};
pub(in crate::backup) use super::choice::Ends;
use super::choice::{Changed, Choice, Shows};
use super::plans::Plan;
use super::receiver::{Receiver, Target};
use super::site::Site;
use crate::exit::Failure;

/// A keyspace that is completely loaded, but not yet published under its name.
pub(in crate::backup) struct Restored<'a> {
    pub(in crate::backup) from: &'a Keyspace,
    pub(in crate::backup) name: String,
    pub(in crate::backup) keyspace: u64,
    /// The policy change to apply after the keyspace is published, if any.
    pub(in crate::backup) later: Option<wire::Policy>,
    pub(in crate::backup) filled: Filled,
}

/// Counts and digests of the data that was loaded.
#[derive(Clone, Debug, Default)]
pub(in crate::backup) struct Filled {
    /// The counts and the digest of the entries as stored in the backup.
    pub(in crate::backup) read: Tally,
    /// The digest of the versions that were written to the cluster.
    pub(in crate::backup) digest: Digest,
    /// The number of keys that are visible to readers. `visible_digest` covers the versions that
    /// reads return.
    pub(in crate::backup) keys: u64,
    pub(in crate::backup) shown: Digest,
    pub(in crate::backup) changed: Changed,
}

impl Filled {
    fn and(mut self, other: Self) -> Self {
        self.read = self.read.and(other.read);
        self.keys += other.keys;
        self.digest = self.digest.and(other.digest);
        self.shown = self.shown.and(other.shown);
        self.changed.add(other.changed);
        self
    }
}

/// Creates and loads a hidden keyspace for each of `plans`.
///
/// The id of each keyspace is appended to `started` as soon as it is created, so that the caller
/// can clean up after an error or cancellation.
pub(in crate::backup) async fn fill<'a>(
    dest: &Dest,
    site: &Site,
    bar: &ProgressBar,
    plans: &[Plan<'a>],
    ends: Ends,
    begun: &mut Vec<u64>,
) -> Result<Vec<Restored<'a>>, Failure> {
    let mut restored = Vec::new();
    for plan in plans {
        bar.set_message(plan.name.clone());
        let made = site.begin(plan).await?;
        begun.push(made.keyspace);
        let keyspace = made.keyspace;
        let shows = Shows::of(&plan.policy, &made.policy.clone().unwrap_or_default());
        let (target, choice) = target(site, made, ends, shows).await?;
        let filling = Filling {
            dest,
            bar,
            target: &target,
            choice: &choice,
        };
        restored.push(Restored {
            from: plan.from,
            name: plan.name.clone(),
            keyspace,
            later: (shows == Shows::NewestLater).then(|| wire::Policy {
                conflicts: plan.policy.conflicts.clone(),
                keep_losers_ms: plan.policy.keep_losers_ms,
                ..wire::Policy::default()
            }),
            filled: filling.run(plan.from).await?,
        });
    }
    Ok(restored)
}

/// Returns the digest of the versions that a read of `key` returns. Expiry times are excluded,
/// because the comparison does not get them from reads.
pub(in crate::backup) fn found(key: &[u8], versions: &[wire::BackupVersion]) -> Digest {
    if versions.is_empty() {
        return Digest::default();
    }
    let endless = versions.iter().map(|version| wire::BackupVersion {
        expires_at_ms: 0,
        ..version.clone()
    });
    Digest::of(key, &endless.collect::<Vec<_>>())
}

/// Returns the zones to send the versions to, and the filter that selects the versions.
async fn target(
    site: &Site,
    made: wire::RestoreBeginResponse,
    ends: Ends,
    shows: Shows,
) -> Result<(Target, Choice), Failure> {
    let policy = made.policy.unwrap_or_default();
    let zone = cluster::zone_of(&policy, &site.client.zone());
    // Only `async` keyspaces have a separate writable group in each zone. In the other modes, one
    // group receives all versions, whichever zone they are sent to.
    let others = policy.zones.iter();
    let others = others.filter(|one| policy.mode == "async" && **one != zone);
    let zones = std::iter::once(&zone).chain(others);
    let zones = zones.map(|zone| Nodes::of(&site.client.admin(), zone));
    let now_ms = site.client.time_ms().await?;
    let target = Target {
        keyspace: made.keyspace,
        zones: zones.collect(),
        nonce: rand::random(),
        op_floor_ms: now_ms,
    };
    let choice = Choice {
        now_ms,
        ends,
        shows,
        zones: site.cluster.zones.clone(),
        zone,
    };
    Ok((target, choice))
}

struct Filling<'a> {
    dest: &'a Dest,
    bar: &'a ProgressBar,
    target: &'a Target,
    choice: &'a Choice,
}

impl Filling<'_> {
    async fn run(&self, from: &Keyspace) -> Result<Filled, Failure> {
        let shards = (0..).zip(&from.shards);
        let filled = shards.map(|(number, shard)| self.shard(from, number, shard));
        let filled = stream::iter(filled).buffer_unordered(SHARDS_AT_ONCE);
        let sum = |all: Filled, one| async move { Ok(all.and(one)) };
        filled.try_fold(Filled::default(), sum).await
    }

    async fn shard(&self, from: &Keyspace, number: u32, shard: &Shard) -> Result<Filled, Failure> {
        let mut reading = Reading::of(self.dest, shard);
        let mut filled = Filled::default();
        let mut receivers = Receiver::all(self.target, number);
        while let Some(entry) = reading.next().await? {
            filled.read.add(&entry);
            self.bar.inc(1);
            let key = entry.key.clone();
            let versions = self.choice.versions(entry, &mut filled.changed);
            if versions.is_empty() {
                continue;
            }
            filled.digest = filled.digest.and(Digest::of(&key, &versions));
            let shown = self.choice.shown(&versions);
            filled.keys += u64::from(!shown.is_empty());
            filled.shown = filled.shown.and(found(&key, &shown));
            for receiver in &mut receivers {
                receiver.push(&key, &versions);
            }
            if receivers.iter().any(Receiver::is_worth_sending) {
                try_join_all(receivers.iter_mut().map(Receiver::send)).await?;
            }
        }
        if shard
            .digest
            .is_some_and(|digest| digest != filled.read.digest)
        {
            return Err(differs(&from.name, number));
        }
        try_join_all(receivers.iter_mut().map(Receiver::finish)).await?;
        Ok(filled)
    }
}
