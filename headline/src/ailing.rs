//! What is amiss with those who answer.

use std::collections::BTreeSet;

use meridian_proto::admin::v1 as pb;

use crate::finding::Finding;
use crate::survey::Survey;
use crate::words::{DAY_MS, doing, listed, moment};

/// What has waited for longer is told, whoever hears whom.
const LAG_MS: u64 = 5_000;

/// A certificate that ends so soon is told.
const CERTIFICATE_MS: u64 = 14 * DAY_MS;

pub(crate) fn findings(survey: &Survey<'_>) -> Vec<Finding> {
    let mut found: Vec<Finding> = survey.topology.zones.iter().filter_map(retiring).collect();
    for status in survey.statuses() {
        found.extend(
            [
                disk(status),
                damage(status),
                certificate(status, survey.now_ms),
            ]
            .into_iter()
            .flatten(),
        );
        found.extend(status.clocks_apart.iter().map(clock));
        found.extend(
            status
                .only_here
                .iter()
                .map(|only| unreachable(status, only)),
        );
        found.extend(
            status
                .keyspaces
                .iter()
                .filter_map(|one| keyspace(one, &status.zone, survey.now_ms)),
        );
    }
    found.extend(
        [behind(survey), copies(survey), leaderless(survey)]
            .into_iter()
            .flatten(),
    );
    let mut said = BTreeSet::new();
    found.retain(|one| said.insert(one.what.clone()));
    found
}

/// For where no cause is known.
pub(crate) fn not_serving(survey: &Survey<'_>) -> Option<Finding> {
    let Some(status) = survey.statuses().find(|status| !status.serving) else {
        let waits = || {
            Finding::bad(
                "The cluster is not founded yet".to_owned(),
                "Start all of its nodes.",
            )
        };
        return survey.nodes.is_empty().then(waits);
    };
    let what = format!(
        "{} does not serve all clients ({})",
        status.node, status.reason
    );
    Some(
        Finding::bad(what, "Each node names its reason:")
            .by("kv health")
            .at(&status.node),
    )
}

fn retiring(zone: &pb::Zone) -> Option<Finding> {
    let name = zone.retiring.as_ref().map(|_| &zone.name)?;
    let advice = "It goes on by itself. To see what it waits for:";
    Some(
        Finding::warn(format!("{name} is being retired"), advice)
            .by(format!("kv zone retire {name}")),
    )
}

fn disk(status: &pb::StatusResponse) -> Option<Finding> {
    let (how, advice) = match &*status.disk {
        "low" => ("nearly full", "Delete something, or add room."),
        "full" => ("full", "Add room: until then the node only reads."),
        _ => return None,
    };
    Some(Finding::bad(format!("The disk of {} is {how}", status.node), advice).at(&status.node))
}

fn damage(status: &pb::StatusResponse) -> Option<Finding> {
    let what = format!("The store of {} holds damaged values", status.node);
    let advice = "Its log names the keys. Overwrite or delete them, or replace the node's disk.";
    (status.damaged_records > 0).then(|| Finding::warn(what, advice).at(&status.node))
}

fn certificate(status: &pb::StatusResponse, now_ms: u64) -> Option<Finding> {
    let (node, ends_ms) = (&status.node, status.certificate_ends_ms);
    let what = match &*status.certificate_trouble {
        "" if ends_ms == 0 || ends_ms > now_ms + CERTIFICATE_MS => return None,
        "" => format!(
            "The certificate of {node} ends at {}",
            moment(ends_ms, now_ms)
        ),
        trouble => format!("The certificate of {node} is of no use ({trouble})"),
    };
    Some(
        Finding::warn(what, "Make a new one, and put it in its place:")
            .by(format!("kv certs node {node}")),
    )
}

fn clock(clock: &pb::ClockStatus) -> Finding {
    let way = if clock.ahead_ms < 0 {
        "behind"
    } else {
        "ahead of"
    };
    Finding::warn(
        format!("The clock of {} is {way} the others", clock.node),
        "Look at its time synchronisation.",
    )
}

fn unreachable(status: &pb::StatusResponse, only: &pb::OnlyHere) -> Finding {
    let what = format!(
        "No other machine reaches {} of {}",
        only.setting, status.node
    );
    Finding::warn(
        what,
        "Name an address in its configuration that others reach.",
    )
}

fn keyspace(status: &pb::KeyspaceStatus, zone: &str, now_ms: u64) -> Option<Finding> {
    let pb::Keyspace { name, mode, .. } = status.keyspace.as_ref()?;
    if let Some(lost) = status.disk_lost_zones.first() {
        if mode != "snapshot" {
            return Some(
                Finding::bad(
                    format!("{lost} has lost its disks"),
                    "Its data comes back from the other zones, once it hears each of them:",
                )
                .by("kv node settle")
                .at(lost),
            );
        }
        let what = format!("{lost}, the home of {name}, has lost its disks");
        return Some(
            Finding::bad(what, "Promote a mirror:")
                .by(format!("kv promote {name} --zone ZONE --force"))
                .at(lost),
        );
    }
    if !status.degraded_zones.is_empty() {
        let what = format!(
            "{name} acknowledges writes without {}",
            status.degraded_zones.join(", ")
        );
        return Some(Finding::warn(
            what,
            "That ends when all zones have caught up.",
        ));
    }
    if status.breach_lag_ms > 0 {
        return Some(
            Finding::warn(
                format!("{name} is past its bound on lag"),
                "Writers are held back. To see for whom:",
            )
            .by("kv lag"),
        );
    }
    let until = moment(Some(status.locks_from_ms).filter(|ms| *ms > 0)?, now_ms);
    let of_zone = if mode == "sync" {
        String::new()
    } else {
        format!(" --zone {zone}")
    };
    let advice = "Somebody may hold one from before disks were lost. If nobody does:";
    Some(
        Finding::warn(format!("{name} gives no locks until {until}"), advice)
            .by(format!("kv keyspace unlock {name}{of_zone}")),
    )
}

fn behind(survey: &Survey<'_>) -> Option<Finding> {
    let all = survey.statuses().flat_map(|status| {
        status
            .waiting
            .iter()
            .map(move |waiting| (&status.zone, waiting))
    });
    // A mirror is behind by its interval, and meant to be.
    let intervals = survey
        .topology
        .keyspaces
        .iter()
        .filter(|one| one.mode == "snapshot")
        .flat_map(|one| &one.policy);
    let usual_ms = LAG_MS
        + intervals
            .map(|policy| policy.interval_ms)
            .max()
            .unwrap_or(0);
    let slow = all.filter(|(from, waiting)| {
        waiting.lag_ms > usual_ms && survey.cut(from, &waiting.zone).is_none()
    });
    let (from, worst) = slow.max_by_key(|(_, waiting)| waiting.lag_ms)?;
    let what = format!("{} is {} s behind {from}", worst.zone, worst.lag_ms / 1000);
    Some(
        Finding::warn(
            what,
            "It catches up, or the link is too slow for what is written:",
        )
        .by("kv lag"),
    )
}

fn copies(survey: &Survey<'_>) -> Option<Finding> {
    let missing = survey
        .statuses()
        .flat_map(|status| &status.copies)
        .flat_map(|copies| &copies.missing);
    let lacking: BTreeSet<&str> = missing.map(|missing| &*missing.node).collect();
    let places = survey.places(|node| {
        node.is_known() && lacking.contains(node.name) && survey.isolation(node.zone).is_none()
    });
    let what = format!("{} copies of shards", doing(&places, "lacks", "lack"));
    (!places.is_empty())
        .then(|| Finding::warn(what, "Replace no disk until this has ended:").by("kv node settle"))
}

/// Before it counts as a refusal.
fn leaderless(survey: &Survey<'_>) -> Option<Finding> {
    let all = survey
        .statuses()
        .filter(|status| status.serving)
        .flat_map(|status| &status.keyspaces);
    let without = all
        .filter(|one| one.with_leader < one.groups)
        .flat_map(|one| &one.keyspace);
    let names: Vec<&str> = Vec::from_iter(without.map(|one| &*one.name).collect::<BTreeSet<_>>());
    let what = format!("Shards of {} elect a leader", listed(&names));
    (!names.is_empty()).then(|| Finding::warn(what, "That takes a second or two."))
}
