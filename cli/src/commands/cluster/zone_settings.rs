//! `kv zone list`, `kv zone region` and `kv zone bandwidth`.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use crate::app::App;
use crate::args::ZonePairArgs;
use crate::commands::control::topology::fetch_topology;
use crate::commands::control::{self, ResendPolicy};
use crate::exit::{CommandResult, CommandStatus};
use crate::{bandwidth, human_format};

pub(super) async fn list(app: &mut App<'_>, admin: &Admin) -> CommandResult {
    let zones = fetch_topology(admin).await?.zones;
    if app.out.json {
        for zone in &zones {
            app.out.object(&zone_json(zone))?;
        }
    } else {
        let rows: Vec<_> = zones.iter().map(zone_row).collect();
        app.out.line(&human_format::table(
            ["zone", "region", "bandwidth caps"],
            &rows,
        ))?;
    }
    Ok(CommandStatus::Success)
}

fn zone_json(zone: &wire::Zone) -> Value {
    let caps = zone
        .bandwidth_caps
        .iter()
        .map(|cap| json!({"zone": cap.zone, "bits_per_s": cap.bits_per_s}));
    let (caps, region): (Vec<Value>, _) = (
        caps.collect(),
        Some(&zone.region).filter(|name| !name.is_empty()),
    );
    json!({"zone": zone.name, "witness": zone.witness, "region": region, "bandwidth_caps": caps})
}

fn zone_row(zone: &wire::Zone) -> [String; 3] {
    let caps = zone
        .bandwidth_caps
        .iter()
        .map(|cap| format!("{} {}", cap.zone, bandwidth::format(cap.bits_per_s)));
    [
        zone.name.clone(),
        zone.region.clone(),
        caps.collect::<Vec<_>>().join(", "),
    ]
}

pub(super) async fn set_region(
    app: &mut App<'_>,
    admin: &Admin,
    region: String,
    zones: Vec<String>,
) -> CommandResult {
    let line = format!("region of {}: {region}", zones.join(", "));
    let region = Some(region).filter(|name| name != "none");
    let object = json!({"zones": zones, "region": region});
    let request = wire::ZoneRegionRequest {
        zones,
        region: region.unwrap_or_default(),
    };
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.zone_region(request).await }
    });
    response.await?;
    report(app, admin, &object, &line).await
}

pub(super) async fn set_cap(
    app: &mut App<'_>,
    admin: &Admin,
    ZonePairArgs { a, b }: ZonePairArgs,
    bits_per_s: u64,
) -> CommandResult {
    let line = format!(
        "bandwidth cap between {a} and {b}: {}",
        bandwidth::format(bits_per_s)
    );
    let object = json!({"zones": [a, b], "bits_per_s": bits_per_s});
    let request = wire::ZoneBandwidthRequest {
        zone: a,
        other_zone: b,
        bits_per_s,
    };
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.zone_bandwidth(request).await }
    });
    response.await?;
    report(app, admin, &object, &line).await
}

async fn report(app: &mut App<'_>, admin: &Admin, object: &Value, line: &str) -> CommandResult {
    control::await_propagation(app, admin).await;
    if app.out.json {
        app.out.object(object)?;
    } else {
        app.out.line(line)?;
    }
    Ok(CommandStatus::Success)
}
