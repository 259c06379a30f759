//! Verifies that a restored keyspace stores the data that was loaded into it, and that reads return
//! the same values as before the backup.

use meridian_backup::ContentDigest;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Client, Error, ReadLevel, ReadOptions, ScanQuery, reason};

use super::cluster::{self, ClusterOverview};
use super::restore::{LoadStats, TargetCluster, visible_digest};
use super::view_reader::ViewReader;
use super::zone_nodes::ZoneNodes;
use crate::app::App;
use crate::exit::Failure;

/// Maximum number of views (read snapshots) to open while comparing a restored keyspace with its
/// backup. A view is lost when any node that holds a part of it fails.
const VIEWS_MAX: u32 = 5;

/// Checks that the restored keyspace `name` matches its backup.
///
/// Computes one checksum of the stored data and one of the result of an ordinary scan, and compares
/// them with the checksums in `stats`, which were computed while the backup was loaded.
pub(super) async fn run(
    app: &mut App<'_>,
    target: &TargetCluster,
    name: &str,
    stats: &LoadStats,
) -> Result<(), Failure> {
    let current = ClusterOverview::fetch(&target.client.admin()).await?;
    let keyspace = current.keyspace(name);
    let keyspace = keyspace.ok_or_else(|| {
        Failure::other(format!(
            "restored keyspace {name} was deleted before it could be compared with the backup"
        ))
    })?;
    let policy = keyspace.policy.clone().unwrap_or_default();
    let zone = cluster::preferred_zone(&policy, &target.client.zone());
    let client = cluster::zone_client(app, &zone, name).await?;
    let written = stats.digest;
    for _ in 0..VIEWS_MAX {
        match stored_digest(&client, keyspace).await {
            Ok(stored) if stored == written => {
                return check_scan(&client, stats.visible_digest).await;
            }
            Ok(stored) => {
                return Err(Failure::other(format!(
                    "restored keyspace {name} does not match the backup: the checksum of the restored data is {stored}, expected {written}"
                )));
            }
            Err(error) if error.reason() == reason::VIEW_LOST => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::other(format!(
        "cannot compare restored keyspace {name} with the backup: all {VIEWS_MAX} attempts failed because the nodes lost the snapshot \
         used to read the keyspace. Check `kv status` for nodes that are restarting or failing"
    )))
}

/// Scans the entire keyspace like an ordinary client, and checks that the digest of the result
/// equals `expected`.
async fn check_scan(client: &Client, expected: ContentDigest) -> Result<(), Failure> {
    let mut scan = client
        .scan(ScanQuery {
            read: ReadOptions::level(ReadLevel::Linearizable),
            ..ScanQuery::default()
        })
        .with_large_maps(true);
    let mut total = ContentDigest::default();
    while let Some(page) = scan.next_entries().await? {
        for entry in page {
            // The digest of the stored data has covered the fields of a large map.
            let is_large = |index| {
                entry.map(index).is_some_and(|map| !map.is_complete())
                    || entry
                        .collection(index)
                        .is_some_and(|collection| collection.members.is_empty())
            };
            let versions = entry.siblings.iter().enumerate();
            let versions = versions.map(|(index, sibling)| wire::BackupVersion {
                value: if is_large(index) {
                    bytes::Bytes::new()
                } else {
                    sibling.value.clone()
                },
                deleted: sibling.deleted,
                ..wire::BackupVersion::default()
            });
            total = total.combine(visible_digest(&entry.key, &versions.collect::<Vec<_>>()));
        }
    }
    if total == expected {
        return Ok(());
    }
    Err(Failure::other(format!(
        "the restored keyspace does not match the backup: the values read by a scan of the keyspace have checksum {total}, expected {expected}"
    )))
}

async fn stored_digest(client: &Client, keyspace: &wire::Keyspace) -> Result<ContentDigest, Error> {
    let nodes = ZoneNodes::new(&client.admin(), &client.zone());
    let view = client.view().await?;
    let reader = ViewReader {
        nodes: &nodes,
        keyspace,
        view: Some(view.token()),
    };
    let digests = async {
        let mut total = ContentDigest::default();
        for shard in 0..keyspace.shards {
            total = total.combine(reader.digest(shard).await?);
        }
        Ok(total)
    };
    tokio::select! {
        digest = digests => digest,
        () = reader.keep_open(keyspace.shards) => unreachable!("the snapshot keep-alive loop never returns"),
    }
}
