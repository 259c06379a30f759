//! Formats the plan and the result of `kv cluster recover`, with the commands that must follow it.

use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use crate::args::RecoverArgs;
use crate::{human_format, json};

/// The number of zones with which a keyspace can stay in `sync` mode without a witness.
const SYNC_ZONES_MIN: usize = 3;

pub(super) fn to_text(response: &wire::RecoverResponse, args: &RecoverArgs) -> String {
    let lost = [&response.lost_zones[..], &args.lost_node[..]]
        .concat()
        .join(", ");
    let mut lines = vec![if response.finished {
        format!("the cluster has been recovered without {lost}")
    } else {
        format!(
            "plan {}: continue without {lost}. Nothing has been changed yet",
            response.plan_id
        )
    }];
    for keyspace in &response.keyspaces {
        lines.push(format!(
            "  {} ({}): {}",
            keyspace.name,
            keyspace.mode,
            describe(keyspace)
        ));
        lines.extend(
            warnings(keyspace)
                .iter()
                .map(|warning| format!("    {warning}")),
        );
    }
    lines.extend(
        response
            .cancelled
            .iter()
            .map(|name| format!("  the unfinished alter or restore of {name} is cancelled")),
    );
    lines.extend(
        response
            .discarded_nodes
            .iter()
            .map(|node| format!("  node {node} can return only with an empty data directory")),
    );
    if response.finished {
        let commands: Vec<String> = response.keyspaces.iter().flat_map(next_commands).collect();
        if !commands.is_empty() {
            lines.push(
                "to finish, run these commands. The lost zones are then retired automatically:"
                    .to_owned(),
            );
            lines.extend(commands.iter().map(|command| format!("  {command}")));
        }
        return lines.join("\n");
    }
    let flags = [("lost", &args.lost), ("lost-node", &args.lost_node)];
    let flags = flags
        .iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(flag, names)| format!("--{flag} {}", names.join(",")));
    lines.extend([
        "the latest changes to keyspaces, nodes, users and roles may be undone, including revoked permissions".to_owned(),
        "if the lost machines are only cut off, they keep serving. Shut them down, and then run:".to_owned(),
        format!("  kv cluster recover {} --accept-data-loss {}", flags.collect::<Vec<_>>().join(" "), response.plan_id),
    ]);
    lines.join("\n")
}

fn describe(keyspace: &wire::KeyspaceRecovery) -> String {
    let zones = keyspace.zones.join(", ");
    let loss = match keyspace.complete_at_ms {
        0 => "; writes that had not been replicated to a survivor are missing".to_owned(),
        at_ms => format!(
            "; writes acknowledged after about {} may be missing",
            json::time(at_ms)
        ),
    };
    match keyspace.state.as_str() {
        "unaffected" => "no write is lost".to_owned(),
        "serving" => format!("keeps serving in {zones}{loss}"),
        "needs_zones" => format!(
            "keeps its quorum and all writes in {zones}, and must be moved off the lost zones"
        ),
        "read_only" => format!(
            "continues from {zones}, and serves only eventual reads until it is altered{loss}"
        ),
        "needs_promotion" => {
            format!("has lost its home zone and the writes since the last snapshot in {zones}")
        }
        "lost" => "has no surviving copy, and must be restored from a backup".to_owned(),
        "possible_loss" => "needs no action now, but may have lost writes with the lost zones, as the accepted plan described".to_owned(),
        other => other.to_owned(),
    }
}

fn warnings(keyspace: &wire::KeyspaceRecovery) -> Vec<String> {
    let mut warnings = Vec::new();
    if !keyspace.lost_shards.is_empty() {
        let shards: Vec<String> = keyspace.lost_shards.iter().map(u32::to_string).collect();
        warnings.push(format!("SOME OR ALL KEYS ARE LOST in these shards, which have no complete surviving copy: {}. Restore a backup", shards.join(", ")));
    }
    warnings.extend(keyspace.zones_without_quorum.iter().map(|zone| format!("stays unavailable in {zone}, which has lost the majority of its own replicas of a shard")));
    warnings.extend(keyspace.partial_transactions.iter().map(|transaction| {
        let keys: Vec<String> = transaction
            .surviving_keys
            .iter()
            .map(|key| human_format::short(key))
            .collect();
        format!(
            "a transaction at {} may be incomplete: {} of its {} shards have its writes, to {}",
            json::time(transaction.at_ms),
            keys.len(),
            transaction.shards,
            keys.join(", ")
        )
    }));
    if keyspace.has_unexamined_transactions {
        warnings.push("transactions that are not listed may be incomplete: the data comes from a retained copy, or the surviving records do not reach back far enough".to_owned());
    }
    if keyspace.mode == "async" && keyspace.state != "unaffected" && keyspace.state != "lost" {
        warnings.push(format!(
            "after the recovery, list its torn transactions: kv cluster torn {}",
            keyspace.name
        ));
    }
    warnings
}

/// Returns the commands that make a keyspace writable and independent of the lost zones.
fn next_commands(keyspace: &wire::KeyspaceRecovery) -> Vec<String> {
    let (name, zones) = (&keyspace.name, keyspace.zones.join(","));
    let first = keyspace.zones.first().map_or("ZONE", String::as_str);
    match keyspace.state.as_str() {
        "read_only" | "needs_zones" if keyspace.zones.len() >= SYNC_ZONES_MIN => vec![format!(
            "kv keyspace alter {name} --mode sync --zones {zones}"
        )],
        // Unlike `async`, this mode keeps conditional writes and locks correct.
        "read_only" | "needs_zones" => vec![format!(
            "kv keyspace alter {name} --mode snapshot --zones {zones} --home {first}"
        )],
        "needs_promotion" => vec![
            format!("kv promote {name} --zone {first} --force"),
            format!("kv divergence {name} --give-up"),
        ],
        "lost" => vec![format!("kv keyspace delete {name}")],
        _ => Vec::new(),
    }
}

pub(super) fn to_json(response: &wire::RecoverResponse) -> Value {
    let transaction = |transaction: &wire::PartialTransaction| {
        let keys = transaction.surviving_keys.iter().map(|key| {
            let mut object = serde_json::Map::new();
            json::set_bytes(&mut object, "key", key);
            object
        });
        json!({"at": json::time(transaction.at_ms), "shards": transaction.shards, "surviving_keys": keys.collect::<Vec<_>>()})
    };
    let keyspaces = response.keyspaces.iter().map(|keyspace| {
        json!({
            "keyspace": keyspace.name,
            "mode": keyspace.mode,
            "state": keyspace.state,
            "zones": keyspace.zones,
            "complete_at": (keyspace.complete_at_ms > 0).then(|| json::time(keyspace.complete_at_ms)),
            "lost_shards": keyspace.lost_shards,
            "zones_without_quorum": keyspace.zones_without_quorum,
            "partial_transactions": keyspace.partial_transactions.iter().map(transaction).collect::<Vec<_>>(),
            "has_unexamined_transactions": keyspace.has_unexamined_transactions,
            "commands": next_commands(keyspace),
        })
    });
    json!({
        "plan_id": response.plan_id,
        "finished": response.finished,
        "lost_zones": response.lost_zones,
        "discarded_nodes": response.discarded_nodes,
        "cancelled": response.cancelled,
        "keyspaces": keyspaces.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(finished: bool, state: &str) -> String {
        let keyspace = wire::KeyspaceRecovery {
            name: "orders".into(),
            mode: "sync".into(),
            state: state.into(),
            zones: vec!["us".into()],
            lost_shards: vec![2],
            ..Default::default()
        };
        let response = wire::RecoverResponse {
            plan_id: "1f".into(),
            finished,
            keyspaces: vec![keyspace],
            ..Default::default()
        };
        let args = RecoverArgs {
            lost: vec!["eu".into(), "ap".into()],
            lost_node: vec!["n2".into()],
            accept_data_loss: None,
            wait: std::time::Duration::ZERO,
        };
        to_text(&response, &args)
    }

    #[test]
    fn plan_names_the_lost_shards_and_ends_with_the_command_that_accepts_it() {
        let plan = text(false, "read_only");
        assert!(plan.contains("no complete surviving copy: 2."), "{plan}");
        assert!(
            plan.ends_with("kv cluster recover --lost eu,ap --lost-node n2 --accept-data-loss 1f"),
            "{plan}"
        );
    }

    #[test]
    fn result_still_reports_missing_writes() {
        assert!(text(true, "read_only").contains("are missing"));
        assert!(text(true, "possible_loss").contains("may have lost writes"));
    }

    #[test]
    fn result_lists_commands_only_for_states_that_are_known_to_need_them() {
        assert!(
            text(true, "read_only")
                .ends_with("kv keyspace alter orders --mode snapshot --zones us --home us")
        );
        assert!(!text(true, "of_a_later_release").contains("kv "));
    }
}
