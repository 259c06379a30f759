//! `kv zone retire`: removes a permanently lost zone from the cluster.
//!
//! The remaining zones perform the removal on their own. This command starts it, waits for it and
//! reports its progress.

use std::time::{Duration, Instant};

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::json;

use super::torn_transactions::{self, KeyspaceReport};
use crate::app::App;
use crate::args::RetireArgs;
use crate::commands::confirm;
use crate::commands::control::topology::fetch_topology_with;
use crate::commands::control::{self, CatalogPoller, ResendPolicy};
use crate::commands::zone_query::POLL_INTERVAL;
use crate::exit::{CommandResult, CommandStatus, Failure};

pub(in crate::commands) async fn run(
    app: &mut App<'_>,
    admin: &Admin,
    args: RetireArgs,
) -> CommandResult {
    let RetireArgs {
        name,
        force,
        wait,
        no_wait,
        confirm: send,
    } = args;
    if confirm::should_prompt(app, send) {
        let warning = format!(
            "This permanently retires zone {name}. Its nodes cannot rejoin, and writes that it has not replicated to another zone \
             are lost"
        );
        confirm::prompt(app, &warning).await?;
    }
    let request = wire::ZoneRetireRequest {
        name: name.clone(),
        force,
    };
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.zone_retire(request).await }
    });
    let state = if response.await?.id == 0 {
        "gone"
    } else if no_wait {
        "retiring"
    } else {
        let removed = await_removal(app, admin, &name, wait).await;
        removed.map_err(|failure| failure.after_change("the retirement has started"))?;
        "retired"
    };
    report(app, admin, &name, state).await
}

/// Waits until the zone being retired has been removed from the cluster metadata, as the majority
/// of the nodes sees it. The zone's own nodes never receive that change.
async fn await_removal(
    app: &mut App<'_>,
    admin: &Admin,
    name: &str,
    wait: Duration,
) -> Result<(), Failure> {
    let deadline = Instant::now() + wait;
    let mut poller = CatalogPoller::default();
    let mut last = format!("zone {name} is being retired");
    loop {
        if let Some(survey) = poller.poll(app, admin).await {
            let Some(zone) = find_zone(&fetch_topology_with(&survey, admin).await?, name) else {
                return Ok(());
            };
            if let Some(progress) = progress_line(&zone).filter(|progress| *progress != last) {
                app.out.hint(&progress);
                last = progress;
            }
        }
        if Instant::now() >= deadline {
            return Err(poller.timed_out(format!(
                "timed out waiting for zone {name} to be removed. Last status: {last}. The removal continues in the background. To \
                 keep waiting, run: kv zone retire {name}"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn find_zone(topology: &wire::TopologyResponse, name: &str) -> Option<wire::Zone> {
    let mut zones = topology.zones.iter();
    zones.find(|zone| zone.name == name).cloned()
}

/// Describes the current stage of a zone's retirement, and which of the remaining zones have not
/// completed that stage. Returns `None` if the zone is not being retired.
pub(in crate::commands) fn progress_line(zone: &wire::Zone) -> Option<String> {
    let retiring = zone.retiring.as_ref()?;
    let step = match retiring.stage.as_str() {
        "fencing" => "the remaining zones are blocking any further writes from the retired zone",
        "comparing" => "the remaining zones are running anti-entropy to compare their data",
        _ => "the remaining zones are removing the retired zone from the cluster",
    };
    Some(format!(
        "zone {} is being retired. Current step: {step}. Waiting for this step to finish in: {}",
        zone.name,
        retiring.waits_for.join(", ")
    ))
}

async fn report(app: &mut App<'_>, admin: &Admin, name: &str, state: &str) -> CommandResult {
    let lagging = control::await_propagation(app, admin).await;
    let torn = if state == "retired" {
        fetch_torn(app, admin).await
    } else {
        None
    };
    if app.out.json {
        let torn = torn.map(|torn| torn.iter().map(KeyspaceReport::to_json).collect::<Vec<_>>());
        let mut result = json!({"zone": name, "state": state, "torn": torn});
        lagging.add_to(&mut result);
        app.out.object(&result)?;
        return Ok(CommandStatus::Success);
    }
    let line = match state {
        "gone" => format!("zone {name} does not exist or was already retired"),
        "retiring" => format!("zone {name} is being retired. Follow the progress with: kv status"),
        _ => format!(
            "zone {name} is retired. The other zones no longer keep a replication backlog for it"
        ),
    };
    app.out.line(&line)?;

    for report in torn.iter().flatten() {
        app.out.line(&report.headline())?;
    }
    if torn.is_none_or(|torn| !torn.is_empty()) {
        app.out.hint(
            "to list the transactions that the loss has left incomplete, run: kv cluster torn",
        );
    }
    Ok(CommandStatus::Success)
}

/// Returns the reports on the affected keyspaces. A failure is only a warning, because the zone is retired.
async fn fetch_torn(app: &mut App<'_>, admin: &Admin) -> Option<Vec<KeyspaceReport>> {
    match Box::pin(torn_transactions::fetch(admin, None)).await {
        Ok(reports) => Some(
            reports
                .into_iter()
                .filter(KeyspaceReport::is_affected)
                .collect(),
        ),
        Err(failure) => {
            let reason = crate::human_format::failure_reason(&failure);
            app.out.note(&format!(
                "warning: cannot search for torn transactions: {reason}"
            ));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_lists_pending_zones_only_during_a_retirement() {
        let mut zone = wire::Zone {
            name: "c".to_owned(),
            ..wire::Zone::default()
        };
        assert_eq!(progress_line(&zone), None);
        zone.retiring = Some(wire::ZoneRetiring {
            stage: "comparing".to_owned(),
            waits_for: vec!["a".to_owned(), "b".to_owned()],
        });
        let line = progress_line(&zone).unwrap();
        assert!(
            line.contains("compare") && line.ends_with("to finish in: a, b"),
            "{line}"
        );
    }
}
