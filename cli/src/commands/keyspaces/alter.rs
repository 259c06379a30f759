//! `kv keyspace alter`: changes a keyspace's replication policy or splits its shards, and waits for the change to
//! complete.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error};

use super::{alter_warnings, incomplete_zones, split_checks};
use crate::app::App;
use crate::args::AlterArgs;
use crate::commands::control::catalog_survey::CatalogSurvey;
use crate::commands::control::{self, CatalogPoller, LaggingNodes, ResendPolicy};
use crate::commands::copy_pauses::PauseWatcher;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::json;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Alters a keyspace and prints its resulting state.
pub(in crate::commands) async fn run(
    app: &mut App<'_>,
    admin: &Admin,
    alter: AlterArgs,
) -> CommandResult {
    let request = wire::KeyspaceAlterRequest {
        name: alter.name.clone(),
        policy: Some(alter.policy.to_wire()),
        no_max_lag: alter.no_max_lag,
        cancel: alter.cancel,
        shards: alter.shards.unwrap_or(0),
        settings: alter.named_settings(),
        ..wire::KeyspaceAlterRequest::default()
    };
    let wait = (!alter.no_wait && !alter.cancel).then_some(alter.wait);
    let survey = CatalogSurvey::take(admin).await;
    let before = fetch_keyspace(&survey, admin, &alter.name).await?;
    let is_split = alter.shards.is_some_and(|shards| shards > before.shards);

    let before = before.policy.unwrap_or_default();
    let accepted = Box::pin(submit(admin, request)).await?;
    if let Some(shards) = alter.shards {
        split_checks::check_accepted(&accepted, shards)?;
    }
    let altering = accepted.altering.as_ref();
    let after = altering.map_or(&accepted.policy, |altering| &altering.to);
    let mut warnings =
        alter_warnings::weakened_guarantees(&before, &after.clone().unwrap_or_default());
    warnings.extend(split_checks::mirror_warning(&before).filter(|_| is_split));
    // Print the warnings before the wait: the alter can still be cancelled now, and it continues
    // even if the wait fails.
    for line in &warnings {
        app.out.hint(&format!("warning: after this change, {line}"));
    }
    let is_moving = altering.is_some() && !alter.cancel;

    let started = Instant::now();
    let (mut keyspace, lagging) = Box::pin(finish(app, admin, accepted, wait)).await?;
    if let Some(wait) = wait.filter(|_| is_moving || alter.shards.is_some()) {
        let remaining = wait.saturating_sub(started.elapsed());
        keyspace = Box::pin(incomplete_zones::await_reachable(
            app, admin, keyspace, remaining,
        ))
        .await?;
        if let Some(line) = super::options::describe_incomplete_zones(&keyspace) {
            app.out.hint(&format!("warning: {line}"));
            warnings.push(line);
        }
    }

    show(app, &keyspace, &lagging, &warnings)?;
    Ok(CommandStatus::Success)
}

/// Prints the keyspace after a change of its replication policy. The JSON object also contains the
/// warnings and the nodes that have not applied the change yet, which text mode prints as separate
/// notes.
pub(in crate::commands) fn show(
    app: &mut App<'_>,
    keyspace: &wire::Keyspace,
    lagging: &LaggingNodes,
    warnings: &[String],
) -> std::io::Result<()> {
    if !app.out.json {
        return super::show(app, std::slice::from_ref(keyspace));
    }
    let mut result = json::keyspace(keyspace);
    if let Some(fields) = result.as_object_mut() {
        fields.insert("warnings".to_owned(), warnings.into());
    }
    lagging.add_to(&mut result);
    app.out.object(&result)
}

pub(super) async fn fetch_policy(admin: &Admin, name: &str) -> Result<wire::Policy, Failure> {
    let keyspace = fetch_keyspace(&CatalogSurvey::take(admin).await, admin, name).await?;
    Ok(keyspace.policy.unwrap_or_default())
}

/// Fetches a keyspace's settings and state from the node that has the newest cluster metadata
/// according to `survey`.
pub(super) async fn fetch_keyspace(
    survey: &CatalogSurvey,
    admin: &Admin,
    name: &str,
) -> Result<wire::Keyspace, Error> {
    let response = control::read_with_survey(survey, admin, |node| {
        let name = name.to_owned();
        async move { node.keyspace_show(wire::KeyspaceShowRequest { name }).await }
    });
    Ok(response.await?.keyspace.unwrap_or_default())
}

/// Submits a change of a keyspace's replication policy. Returns the state of the keyspace once the
/// cluster has accepted the request, at which point the change may still be in progress.
pub(super) async fn submit(
    admin: &Admin,
    request: wire::KeyspaceAlterRequest,
) -> Result<wire::Keyspace, Failure> {
    let resend = if request.cancel || request.give_up_return {
        ResendPolicy::Never
    } else {
        ResendPolicy::Safe
    };
    let response = control::change(admin, resend, |node| {
        let request = request.clone();
        async move { node.keyspace_alter(request).await }
    });
    let keyspace = Box::pin(response).await?.keyspace.unwrap_or_default();
    if keyspace.altering.is_some() && !request.cancel {
        return Ok(keyspace);
    }
    // A follower may respond before it has applied a change that moves no groups, so read the
    // keyspace again. The change is committed even if this read fails.
    let newest = fetch_keyspace(&CatalogSurvey::take(admin).await, admin, &request.name).await;
    Ok(newest.unwrap_or(keyspace))
}

/// Waits for an accepted change of a keyspace's replication policy to complete, if `wait` is given,
/// and then for the nodes to learn the keyspace's new state.
pub(in crate::commands) async fn finish(
    app: &mut App<'_>,
    admin: &Admin,
    mut keyspace: wire::Keyspace,
    wait: Option<Duration>,
) -> Result<(wire::Keyspace, LaggingNodes), Failure> {
    if let Some(wait) = wait.filter(|_| keyspace.altering.is_some()) {
        let bar = progress_bar(app, &keyspace);
        let completed = await_completion(app, admin, keyspace, wait, &bar).await;
        bar.finish_and_clear();
        keyspace = completed.map_err(|failure| failure.after_change("the change has started"))?;
    }
    Ok((keyspace, control::await_propagation(app, admin).await))
}

/// Number of polls that must find a requested policy change neither complete nor in progress before
/// it is considered abandoned. Nodes of the oldest release do not report the revision of their
/// cluster metadata, so a poll may read from a node that has not applied the request yet.
const ABANDONED_POLLS: u32 = 3;

/// Waits until a change of a keyspace's replication policy is complete, that is, until the newest
/// cluster metadata has the policy version (epoch) that the change produces.
async fn await_completion(
    app: &mut App<'_>,
    admin: &Admin,
    mut latest: wire::Keyspace,
    wait: Duration,
    bar: &ProgressBar,
) -> Result<wire::Keyspace, Failure> {
    let (name, epoch) = (latest.name.clone(), target_epoch(&latest));
    let deadline = Instant::now() + wait;
    let mut progress = CatalogPoller::default();
    let mut absent_polls = 0;
    let target = latest
        .altering
        .as_ref()
        .and_then(|altering| altering.to.as_ref());
    let mut pauses = PauseWatcher::new(target.map(|to| to.zones.clone()).unwrap_or_default());
    loop {
        for line in Box::pin(pauses.poll(admin)).await {
            bar.suspend(|| app.out.hint(&line));
        }
        if let Some(survey) = progress.poll(app, admin).await {
            match fetch_keyspace(&survey, admin, &name).await {
                Ok(keyspace) if current_epoch(&keyspace) >= epoch => return Ok(keyspace),
                Ok(keyspace) if keyspace.altering.is_some() => {
                    (latest, absent_polls) = (keyspace, 0);
                }
                // Without a quorum, the response may come from a node that has not received the
                // alter.
                Ok(_) => absent_polls += u32::from(survey.has_quorum()),
                Err(error) if error.is_retryable() || survey.missing_quorum().is_some() => {}
                Err(error) => return Err(error.into()),
            }
            update_progress(bar, &latest);
        }
        if absent_polls >= ABANDONED_POLLS {
            return Err(abandoned_error(&name));
        }
        if Instant::now() >= deadline {
            return Err(progress.timed_out(pauses.explain(timeout_message(&name, &latest))));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn abandoned_error(name: &str) -> Failure {
    Failure::Other(format!(
        "keyspace {name} was not changed. Unless the change was canceled, the cause is that the new home zone \
         has no snapshot of the keyspace to start from yet. To see which zones have a \
         snapshot, run: kv mirror status {name}"
    ))
}

fn timeout_message(name: &str, keyspace: &wire::Keyspace) -> String {
    let detail = keyspace.altering.as_ref().map(|altering| {
        let stage = if altering.sealing {
            "switching over"
        } else {
            "copying data"
        };
        format!(" ({stage}, waiting for {})", altering.waits_for.join(", "))
    });
    format!(
        "timed out waiting for the change to keyspace {name}{}. The change continues in the background. Follow it with `kv keyspace \
         show {name}`, or cancel it with `kv keyspace alter {name} --cancel`",
        detail.unwrap_or_default()
    )
}

fn current_epoch(keyspace: &wire::Keyspace) -> u64 {
    keyspace.policy.as_ref().map_or(0, |policy| policy.epoch)
}

fn target_epoch(keyspace: &wire::Keyspace) -> u64 {
    let to = keyspace
        .altering
        .as_ref()
        .and_then(|altering| altering.to.as_ref());
    to.map_or_else(|| current_epoch(keyspace), |to| to.epoch)
}

/// Returns the progress of a policy change that moves a keyspace to new Raft groups: the number of
/// groups that have completed a stage, summed over the three stages (initial copy, stopping writes,
/// final copy).
fn completed_steps(keyspace: &wire::Keyspace) -> u64 {
    let altering = keyspace.altering.as_ref();
    altering.map_or(0, |state| {
        u64::from(state.filled) + u64::from(state.sealed) + u64::from(state.ready)
    })
}

fn progress_bar(app: &App<'_>, keyspace: &wire::Keyspace) -> ProgressBar {
    let altering = keyspace.altering.clone().unwrap_or_default();
    let stages = 2 * u64::from(altering.successor_groups) + u64::from(altering.old_groups);
    let bar = ProgressBar::new(stages.max(1));
    if !app.out.progress || keyspace.altering.is_none() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {percent}% {msg} {elapsed}") {
        bar.set_style(style);
    }
    bar
}

fn update_progress(bar: &ProgressBar, keyspace: &wire::Keyspace) {
    if let Some(altering) = &keyspace.altering {
        bar.set_position(completed_steps(keyspace));
        bar.set_message(if altering.sealing {
            "switching over"
        } else {
            "copying data"
        });
    }
}
