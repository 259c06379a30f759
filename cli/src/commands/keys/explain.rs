//! `kv explain`: prints every version of one key and the zones that store each version.

use az::SaturatingAs;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Entry, ReadLevel, ReadOptions};

use crate::app::App;
use crate::args::KeyArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

pub(crate) async fn run(app: &mut App<'_>, key: KeyArgs) -> CommandResult {
    let entry = read_all_versions(app, &key).await?;
    if app.out.json {
        app.out.object(&json::versions(&entry))?;
    } else {
        app.out.line(&human_format::explanation(&entry))?;
    }
    Ok(if entry.found {
        CommandStatus::Success
    } else {
        CommandStatus::NotFound
    })
}

/// Reads all versions of the key from as many zones as respond. Versions that exist only in
/// unreachable zones are not included.
async fn read_all_versions(app: &mut App<'_>, key: &KeyArgs) -> Result<Entry, Failure> {
    let key = key.bytes()?;
    let client = app.client().await?;
    let admin = client.admin();
    let topology =
        admin.any_node(|node| async move { node.topology(wire::TopologyRequest {}).await });
    let zones = topology.await?.zones.len().saturating_as::<u32>();
    for count in (1..=zones).rev() {
        let options = ReadOptions {
            level: ReadLevel::Zones(count),
            ..ReadOptions::default()
        };
        if let Ok(found) = client.every_version(&key, &options).await {
            return Ok(found);
        }
    }
    // Fall back to the default read level, because not every mode supports `zones:N`.
    Ok(client.every_version(&key, &ReadOptions::default()).await?)
}
