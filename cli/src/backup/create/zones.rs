//! Zones that write by themselves: what each of them has received is to be in the zone that is read before it is cut.

use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_client::{Client, Error, ReadLevel, ReadOptions, ScanQuery, SessionToken, reason};

use crate::settings::Settings;

/// How long the zone that is read may take to receive what others had.
const CATCH_UP_MAX: Duration = Duration::from_mins(1);

/// A zone whose latest writes may be lacking, and why.
pub(super) type Unheard = (String, Error);

/// Waits until `here` has all that these zones had. Gives those of which that is not known.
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

/// Asks every shard for its first key: the token that comes back covers all that they had received.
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
