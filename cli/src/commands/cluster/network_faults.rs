//! `kv fault`: injects, lists and heals network faults between zones.
//!
//! Each request is sent directly to every node, so that healing works while the zones are
//! partitioned from each other.

use std::time::Duration;

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Effect, Error, ErrorKind, NodeAdmin};

use crate::app::App;
use crate::args::{FaultArgs, FaultCommand, ZonePairArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{bandwidth, human_format, json};

type FaultUpdateResults = Vec<(NodeAdmin, Result<(), Error>)>;

pub(crate) async fn run(app: &mut App<'_>, command: FaultCommand) -> CommandResult {
    let admin = app.client().await?.admin();
    let results = match command {
        FaultCommand::Block { pair, options } => {
            validate_zones(&admin, &pair)?;
            let ttl = ttl_ms(options);
            let request = wire::FaultBlockRequest {
                from: pair.a,
                to: pair.b,
                one_way: options.one_way,
            };
            broadcast(&admin, |node| {
                let request = request.clone();
                async move { node.with_faults_for(ttl).fault_block(request).await }
            })
            .await
        }
        FaultCommand::Heal { a, b } => return heal(app, &admin, a, b).await,
        FaultCommand::Delay {
            pair,
            delay,
            options,
        } => {
            validate_zones(&admin, &pair)?;
            let ttl = ttl_ms(options);
            let request = wire::FaultDelayRequest {
                from: pair.a,
                to: pair.b,
                delay_ms: json::millis(delay),
                one_way: options.one_way,
            };
            broadcast(&admin, |node| {
                let request = request.clone();
                async move { node.with_faults_for(ttl).fault_delay(request).await }
            })
            .await
        }
        FaultCommand::Loss {
            pair,
            probability,
            options,
        } => {
            validate_zones(&admin, &pair)?;
            let ttl = ttl_ms(options);
            let request = wire::FaultLossRequest {
                from: pair.a,
                to: pair.b,
                probability,
                one_way: options.one_way,
            };
            broadcast(&admin, |node| {
                let request = request.clone();
                async move { node.with_faults_for(ttl).fault_loss(request).await }
            })
            .await
        }
        FaultCommand::Bandwidth {
            pair,
            rate,
            options,
        } => limit_bandwidth(&admin, pair, rate, options).await?,
        FaultCommand::List => return list(app, &admin).await,
    };
    report(app, &results)
}

async fn limit_bandwidth(
    admin: &Admin,
    pair: ZonePairArgs,
    bits_per_s: u64,
    options: FaultArgs,
) -> Result<FaultUpdateResults, Failure> {
    validate_zones(admin, &pair)?;
    let request = wire::FaultBandwidthRequest {
        from: pair.a,
        to: pair.b,
        bits_per_s,
        one_way: options.one_way,
    };
    let results = broadcast(admin, |node| {
        let request = request.clone();
        async move {
            node.with_faults_for(ttl_ms(options))
                .fault_bandwidth(request)
                .await
        }
    });
    Ok(results.await)
}

/// Removes the faults between zones `a` and `b`, or all faults if no zone is given.
async fn heal(
    app: &mut App<'_>,
    admin: &Admin,
    a: Option<String>,
    b: Option<String>,
) -> CommandResult {
    if let (Some(a), Some(b)) = (&a, &b) {
        let (a, b) = (a.clone(), b.clone());
        validate_zones(admin, &ZonePairArgs { a, b })?;
    }
    let request = wire::FaultHealRequest {
        from: a.unwrap_or_default(),
        to: b.unwrap_or_default(),
    };
    let results = broadcast(admin, |node| {
        let request = request.clone();
        async move { node.fault_heal(request).await }
    })
    .await;
    report(app, &results)
}

/// Returns the fault's duration in milliseconds. A given duration is rounded up to at least 1 ms,
/// because 0 means that the fault never expires.
fn ttl_ms(args: FaultArgs) -> u64 {
    args.lasts
        .map_or(0, |duration| json::millis(duration).max(1))
}

async fn broadcast<T, F>(admin: &Admin, call: impl Fn(NodeAdmin) -> F) -> FaultUpdateResults
where
    F: Future<Output = Result<T, Error>>,
{
    let results = admin.each_node(call).await.into_iter();
    results
        .map(|(node, result)| (node, result.map(drop)))
        .collect()
}

fn validate_zones(admin: &Admin, pair: &ZonePairArgs) -> Result<(), Failure> {
    let nodes = admin.nodes();
    for zone in [&pair.a, &pair.b] {
        if !nodes.iter().any(|node| node.zone == *zone) {
            return Err(Failure::usage(format!(
                "zone {zone:?} does not exist or has no nodes. List the zones with: kv status"
            )));
        }
    }
    if pair.a == pair.b {
        return Err(Failure::usage(
            "specify two different zones: network faults are simulated on the link between two zones",
        ));
    }
    Ok(())
}

/// Reports the nodes' responses. The command fails if any node rejected the request or no node
/// responded.
///
/// Nodes that are down are only listed. They do not need the update, because faults do not survive
/// a restart.
fn report(app: &mut App<'_>, results: &FaultUpdateResults) -> CommandResult {
    let mut updated = 0_u32;
    for (node, result) in results {
        match result {
            Ok(()) => updated += 1,
            Err(error) if is_down(error) => {
                app.out.hint(&format!(
                    "note: the network fault simulation was not updated on node {}, because the node is unreachable: {}",
                    node.node,
                    error.message()
                ));
            }
            Err(error) => return Err(error.clone().into()),
        }
    }
    if updated == 0 {
        return Err(Failure::incomplete());
    }
    app.out.hint(&format!(
        "ok, network fault simulation updated on {}",
        human_format::pluralize(updated, "node", "nodes")
    ));
    Ok(CommandStatus::Success)
}

fn is_down(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && error.effect() == Effect::None
}

async fn list(app: &mut App<'_>, admin: &Admin) -> CommandResult {
    let results = admin
        .each_node(|node| async move { node.fault_list(wire::FaultListRequest {}).await })
        .await;
    let mut faults: Vec<wire::Fault> = Vec::new();
    let mut last_error = None;
    let mut has_response = false;
    for (_, result) in results {
        match result {
            Ok(listed) => {
                has_response = true;
                for fault in listed.faults {
                    merge_fault(&mut faults, fault);
                }
            }
            Err(error) => last_error = Some(error),
        }
    }
    if let (false, Some(error)) = (has_response, last_error) {
        return Err(error.into());
    }
    faults.sort_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
    show(app, &faults)?;
    Ok(CommandStatus::Success)
}

/// Adds one node's fault to the list, merging it with an entry that has the same settings. The
/// nodes received the fault at slightly different times, so the longest remaining duration is kept.
fn merge_fault(faults: &mut Vec<wire::Fault>, fault: wire::Fault) {
    let settings = |one: &wire::Fault| wire::Fault {
        block_for_ms: 0,
        delay_for_ms: 0,
        loss_for_ms: 0,
        bandwidth_for_ms: 0,
        ..one.clone()
    };
    let same = settings(&fault);
    if let Some(known) = faults.iter_mut().find(|known| settings(known) == same) {
        known.block_for_ms = known.block_for_ms.max(fault.block_for_ms);
        known.delay_for_ms = known.delay_for_ms.max(fault.delay_for_ms);
        known.loss_for_ms = known.loss_for_ms.max(fault.loss_for_ms);
        known.bandwidth_for_ms = known.bandwidth_for_ms.max(fault.bandwidth_for_ms);
    } else if fault.blocked || fault.delay_ms > 0 || fault.loss > 0.0 || fault.bits_per_s > 0 {
        faults.push(fault);
    }
}

/// Appends the remaining duration to a fault's description, if the fault expires automatically.
fn with_expiry(fault: String, left_ms: u64) -> String {
    if left_ms == 0 {
        return fault;
    }
    let left = human_format::age(Duration::from_millis(left_ms));
    format!("{fault} (ends in {left})")
}

fn show(app: &mut App<'_>, faults: &[wire::Fault]) -> std::io::Result<()> {
    if app.out.json {
        for fault in faults {
            app.out.object(&json::fault(fault))?;
        }
        return Ok(());
    }
    let rows: Vec<_> = faults
        .iter()
        .map(|fault| {
            let blocked = if fault.blocked { "blocked" } else { "" };
            [
                fault.from.clone(),
                fault.to.clone(),
                with_expiry(blocked.to_owned(), fault.block_for_ms),
                with_expiry(format!("{} ms", fault.delay_ms), fault.delay_for_ms),
                with_expiry(format!("{}", fault.loss), fault.loss_for_ms),
                with_expiry(bandwidth::format(fault.bits_per_s), fault.bandwidth_for_ms),
            ]
        })
        .collect();
    let header = ["from", "to", "link", "delay", "loss", "bandwidth limit"];
    app.out.line(&human_format::table(header, &rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocked(from: &str, block_for_ms: u64) -> wire::Fault {
        wire::Fault {
            from: from.to_owned(),
            to: "b".to_owned(),
            blocked: true,
            block_for_ms,
            ..wire::Fault::default()
        }
    }

    #[test]
    fn fault_shared_by_nodes_is_listed_once_with_the_longest_duration() {
        let mut faults = Vec::new();
        let no_fault = wire::Fault::default();
        for fault in [
            blocked("a", 900),
            blocked("c", 0),
            blocked("a", 1_000),
            no_fault,
        ] {
            merge_fault(&mut faults, fault);
        }
        assert_eq!(faults, [blocked("a", 1_000), blocked("c", 0)]);
    }

    #[test]
    fn expiring_fault_includes_its_remaining_time() {
        assert_eq!(
            with_expiry("80 ms".to_owned(), 30_000),
            "80 ms (ends in 30.0 s)"
        );
        assert_eq!(with_expiry("80 ms".to_owned(), 0), "80 ms");
    }
}
