//! Waits for replication between zones before an `async` keyspace is backed up.
//!
//! Each zone of such a keyspace accepts writes independently. The zone from which the backup is
//! read must first receive all writes that the other zones have.

use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_client::{Client, Error, ReadLevel, ReadOptions, ScanQuery, SessionToken, reason};

use crate::settings::ConnectionSettings;

/// How long to wait for the zone from which a backup is read to receive another zone's writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

/// A zone whose latest writes may be missing from the backup, and the reason.
pub(crate) type UnconfirmedZone = (String, Error);

/// Waits until the zone of `local` has every write that `zones` had at the time of the call.
/// Returns the zones for which this could not be confirmed.
pub(crate) async fn wait_for_all(
    settings: &ConnectionSettings,
    local: &Client,
    keyspace: &str,
    zones: &[String],
) -> Vec<UnconfirmedZone> {
    let local_zone = local.zone();
    let others = zones.iter().filter(|zone| **zone != local_zone);
    let waited = others.map(|zone| async move {
        let waited = wait_for_zone(settings, local, keyspace, zone).await;
        waited.err().map(|error| (zone.clone(), error))
    });
    join_all(waited).await.into_iter().flatten().collect()
}

async fn wait_for_zone(
    settings: &ConnectionSettings,
    local: &Client,
    keyspace: &str,
    zone: &str,
) -> Result<(), Error> {
    let remote = settings.builder().zone(zone).stay_in_zone();
    let remote = remote
        .connect()
        .await?
        .keyspace(keyspace)
        .waiting_for_rate_limit();
    let token =
        fetch_session_token(&remote, ReadLevel::Linearizable, SessionToken::begin()).await?;
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        match fetch_session_token(local, ReadLevel::Session, token.clone()).await {
            Err(error) if error.reason() == reason::STALE && Instant::now() < deadline => {}
            result => return result.map(|_token| ()),
        }
    }
}

/// Checks that every shard of the client's keyspace has a quorum.
pub(super) async fn check_quorum(client: &Client) -> Result<(), Error> {
    fetch_session_token(client, ReadLevel::Linearizable, SessionToken::default())
        .await
        .map(|_token| ())
}

/// Returns a session token that covers all writes that the keyspace's shards in the client's zone
/// have received. The token is obtained by scanning the first key of every shard.
async fn fetch_session_token(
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
