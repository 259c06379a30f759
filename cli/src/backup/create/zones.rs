//! Waits for replication before the cut of an `async` keyspace is taken.
//!
//! Each zone of such a keyspace accepts writes independently. The zone from which the backup is
//! read must first receive all writes that the other zones have.

use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_client::{Client, Error, ReadLevel, ReadOptions, ScanQuery, SessionToken, reason};

use crate::settings::Settings;

/// How long to wait for the zone that is being read to receive another zone's writes.
const CATCH_UP_MAX: Duration = Duration::from_mins(1);

/// A zone whose latest writes may be missing from the backup, and the reason.
pub(super) type Unheard = (String, Error);

/// Waits until the zone of `local` has every write that `zones` had at the time of the call.
/// Returns the zones for which this could not be confirmed.
pub(super) async fn hear(
    settings: &Settings,
    here: &Client,
    keyspace: &str,
    zones: &[String],
) -> Vec<Unheard> {
    let home = here.zone();
    let others = zones.iter().filter(|zone| **zone != home);
    let heard = others.map(|zone| async move {
        let heard = hear_one(settings, here, keyspace, zone).await;
        heard.err().map(|error| (zone.clone(), error))
    });
    join_all(heard).await.into_iter().flatten().collect()
}

async fn hear_one(
    settings: &Settings,
    here: &Client,
    keyspace: &str,
    zone: &str,
) -> Result<(), Error> {
    let there = settings.builder().zone(zone).stay_in_zone();
    let there = there.connect().await?.keyspace(keyspace);
    let received = first_key(&there, ReadLevel::Linearizable, SessionToken::begin()).await?;
    let until = Instant::now() + CATCH_UP_MAX;
    loop {
        match first_key(here, ReadLevel::Session, received.clone()).await {
            Err(error) if error.reason() == reason::STALE && Instant::now() < until => {}
            answered => return answered.map(|_token| ()),
        }
    }
}

/// Scans the first key of every shard, and returns the resulting session token. The token covers
/// all writes that the shards had received.
async fn first_key(
    client: &Client,
    level: ReadLevel,
    session: SessionToken,
) -> Result<SessionToken, Error> {
    let mut scan = client.scan(ScanQuery {
        page_size: 1,
        keys_only: true,
        read: ReadOptions {
            level,
            session,
            ..ReadOptions::default()
        },
        ..ScanQuery::default()
    });
    scan.next_page().await?;
    Ok(scan.session().clone())
}
