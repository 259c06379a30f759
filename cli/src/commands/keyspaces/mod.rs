//! `kv keyspace`, which creates, shows, lists, unlocks and deletes keyspaces, and `kv failover`.
//!
//! `alter` changes a keyspace's replication policy, and `alter_warnings` lists the guarantees that
//! such a change weakens. `mirror` and `promote_mirror` implement the commands for the mirrors of
//! `snapshot` keyspaces.

mod alter;
mod alter_warnings;
mod incomplete_zones;
mod index_format;
pub(super) mod indexes;
pub(super) mod mirror;
mod options;
pub(super) mod promote_mirror;
mod sizes;
mod split_checks;
mod unfinished;

use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::proto::routing::HASH_TAGS_SUFFIX;
use meridian_client::{Admin, Client, Error, ErrorKind, ScanQuery};

use super::confirm;
use super::control::catalog_survey::CatalogSurvey;
use super::control::{self, ResendPolicy};
use crate::app::App;
use crate::args::{AlterArgs, ConfirmArgs, KeyspaceCommand, PolicyArgs, SettingArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(app: &mut App<'_>, command: KeyspaceCommand) -> CommandResult {
    let admin = app.client().await?.admin();
    match command {
        KeyspaceCommand::Create { name, options } => {
            let request = wire::KeyspaceCreateRequest {
                name: request_name(&name, options.hash_tags),
                mode: String::new(),
                shards: options.shards,
                policy: Some(options.policy.to_wire()),
                settings: options.named_settings(),
            };
            Box::pin(create(app, &admin, request)).await
        }
        KeyspaceCommand::Alter(args) => Box::pin(change(app, &admin, args)).await,
        KeyspaceCommand::Show { name } => {
            let name = app.keyspace_or_selected(name);
            show_one(app, &admin, &name).await
        }
        KeyspaceCommand::List { unfinished: true } => unfinished::show(app, &list(&admin).await?),
        KeyspaceCommand::List { unfinished: false } => {
            let listed = list(&admin).await?;
            let status = sizes::show(app, &admin, &listed.keyspaces).await?;
            unfinished::mention(app, &listed)?;
            Ok(status)
        }
        KeyspaceCommand::Unlock {
            name,
            zone,
            confirm: send,
        } => unlock(app, &admin, name, zone, send).await,
        KeyspaceCommand::Delete {
            name,
            unfinished,
            confirm,
        } => {
            let listed = list(&admin).await?;
            let is_open = listed
                .keyspaces
                .iter()
                .any(|keyspace| keyspace.name == name);
            let copy = listed.unfinished.iter().find(|copy| copy.name == name);
            match copy {
                Some(copy) if unfinished || !is_open => {
                    unfinished::delete(app, &admin, copy, confirm).await
                }
                None if unfinished => Err(unfinished::not_found(&name)),
                Some(_) | None => delete(app, &admin, name, confirm).await,
            }
        }
    }
}

async fn list(admin: &Admin) -> Result<wire::KeyspaceListResponse, Failure> {
    let listed = control::read(admin, |node| async move {
        node.keyspace_list(wire::KeyspaceListRequest {}).await
    });
    Ok(listed.await?)
}

async fn delete(
    app: &mut App<'_>,
    admin: &Admin,
    name: String,
    confirm_args: ConfirmArgs,
) -> CommandResult {
    if confirm::should_prompt(app, confirm_args) {
        let warning = deletion_warning(app, admin, &name).await?;
        confirm::prompt(app, &warning).await?;
    }

    let request = wire::KeyspaceDeleteRequest { name };
    let deleted = control::change(admin, ResendPolicy::Never, |node| {
        let request = request.clone();
        async move { node.keyspace_delete(request).await }
    });
    deleted.await?;
    control::await_propagation(app, admin).await;
    app.out.hint(&format!("keyspace {} deleted", request.name));
    Ok(CommandStatus::Success)
}

/// Runs `kv keyspace alter`. A change of only settings is printed with the sizes that they limit.
async fn change(app: &mut App<'_>, admin: &Admin, args: AlterArgs) -> CommandResult {
    if !args.has_only_settings() {
        return Box::pin(alter::run(app, admin, args)).await;
    }

    let request = wire::KeyspaceAlterRequest {
        name: args.name.clone(),
        settings: args.named_settings(),
        ..wire::KeyspaceAlterRequest::default()
    };
    Box::pin(alter::submit(admin, request)).await?;
    control::await_propagation(app, admin).await;

    let shown = show_one(app, admin, &args.name).await;
    shown.map_err(|failure| failure.after_change("the settings were changed"))
}

async fn create(
    app: &mut App<'_>,
    admin: &Admin,
    request: wire::KeyspaceCreateRequest,
) -> CommandResult {
    let created = control::change(admin, ResendPolicy::Never, |node| {
        let request = request.clone();
        async move { node.keyspace_create(request).await }
    });
    let created = Box::pin(created).await?.keyspace;
    control::await_propagation(app, admin).await;

    show(app, created.as_slice())?;
    Ok(CommandStatus::Success)
}

async fn show_one(app: &mut App<'_>, admin: &Admin, name: &str) -> CommandResult {
    let survey = CatalogSurvey::take(admin).await;
    let keyspace = alter::fetch_keyspace(&survey, admin, name).await?;
    sizes::show(app, admin, &[keyspace]).await
}

/// Returns the name under which a request creates, backs up or restores a keyspace.
pub(crate) fn request_name(name: &str, has_hash_tags: bool) -> String {
    let suffix = if has_hash_tags { HASH_TAGS_SUFFIX } else { "" };
    format!("{name}{suffix}")
}

/// Runs `kv keyspace unlock`, which lets a keyspace grant locks again immediately. A zone that
/// loses its disks no longer knows who holds locks, so the keyspace otherwise grants none until
/// those locks must have expired.
async fn unlock(
    app: &mut App<'_>,
    admin: &Admin,
    name: String,
    zone: Option<String>,
    confirm_args: ConfirmArgs,
) -> CommandResult {
    if confirm::should_prompt(app, confirm_args) {
        let warning = format!(
            "This lets keyspace {name} grant locks again. If a client still holds a lock from before the disks were lost, two clients \
             can hold that lock at the same time"
        );
        confirm::prompt(app, &warning).await?;
    }
    let request = wire::KeyspaceUnlockRequest {
        name,
        zone: zone.unwrap_or_default(),
    };
    let unlocked = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.keyspace_unlock(request).await }
    });
    let unlocked = Box::pin(unlocked).await;
    let unlocked = unlocked.map_err(|failure| add_zone_advice(failure, &request))?;
    control::await_propagation(app, admin).await;
    let (zones, name) = (unlocked.zones, &request.name);
    if app.out.json {
        app.out.object(&json::unlocked(name, &zones))?;
    } else if zones.is_empty() {
        app.out.hint(&format!(
            "keyspace {name} already grants locks: nothing was changed"
        ));
    } else {
        let zones = zones.join(", ");
        app.out.line(&format!(
            "keyspace {name} grants locks again in {zones}. Any lock that was held when the zone's disks were lost can now be granted \
             to another client"
        ))?;
    }
    Ok(CommandStatus::Success)
}

/// Adds advice to specify `--zone` to an error of `kv keyspace unlock`. The error occurs if several
/// zones have stopped granting locks after a disk loss and the request names none of them.
fn add_zone_advice(failure: Failure, request: &wire::KeyspaceUnlockRequest) -> Failure {
    let Failure::Client(error) = failure else {
        return failure;
    };
    if !request.zone.is_empty() || error.kind() != ErrorKind::InvalidArgument {
        return error.into();
    }
    let advice = format!(
        "specify the zone: kv keyspace unlock {} --zone ZONE",
        request.name
    );
    Failure::WithAdvice { error, advice }
}

/// Returns the confirmation text for deleting a keyspace, which states how many keys are deleted
/// and from which zones.
async fn deletion_warning(app: &mut App<'_>, admin: &Admin, name: &str) -> Result<String, Failure> {
    let policy = alter::fetch_policy(admin, name).await?;
    let client = app.client().await?.keyspace(name);
    let count = confirm::describe_key_count(&client, Bytes::new()).await;
    let zones = match policy.zones.as_slice() {
        [] => "every zone".to_owned(),
        zones => zones.join(", "),
    };
    Ok(format!(
        "This permanently deletes keyspace {name} ({count}) from {zones}"
    ))
}

pub(super) fn show(app: &mut App<'_>, keyspaces: &[wire::Keyspace]) -> std::io::Result<()> {
    if app.out.json {
        for keyspace in keyspaces {
            app.out.object(&json::keyspace(keyspace))?;
        }
        return Ok(());
    }
    if keyspaces.is_empty() {
        return Ok(());
    }
    let rows: Vec<_> = keyspaces
        .iter()
        .map(|keyspace| {
            [
                keyspace.name.clone(),
                keyspace.mode.clone(),
                keyspace.shards.to_string(),
                options::format_options(keyspace),
            ]
        })
        .collect();
    app.out.line(&human_format::table(
        ["keyspace", "mode", "shards", "options"],
        &rows,
    ))
}

/// Runs `kv failover`, which moves a keyspace's home zone. It is a `kv keyspace alter` that changes
/// nothing else.
pub(crate) async fn failover(
    app: &mut App<'_>,
    name: String,
    to: String,
    wait: Duration,
) -> CommandResult {
    let admin = app.client().await?.admin();
    let policy = PolicyArgs {
        home: Some(to),
        ..PolicyArgs::default()
    };
    let args = AlterArgs {
        name,
        policy,
        no_max_lag: false,
        shards: None,
        settings: SettingArgs::default(),
        strict_zones: None,
        cancel: false,
        no_wait: false,
        wait,
    };
    Box::pin(alter::run(app, &admin, args)).await
}

/// Waits until every responding node knows of the keyspace, so that the next command can be sent to
/// any of them.
pub(crate) async fn await_keyspace(app: &mut App<'_>, admin: &Admin, name: &str) {
    let deadline = Instant::now() + app.settings.timeout;
    while Instant::now() < deadline {
        let request = wire::KeyspaceShowRequest {
            name: name.to_owned(),
        };
        let responses = admin
            .each_node(|node| {
                let request = request.clone();
                async move { node.keyspace_show(request).await }
            })
            .await;
        let unknown = responses.iter().any(|(_, response)| {
            let error = response.as_ref().err();
            error.is_some_and(|error| error.kind() == ErrorKind::NotFound)
        });
        if !unknown {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    app.out
        .hint("note: the new keyspace has not reached every node yet");
}

/// Returns whether the keyspace of `client` is empty.
pub(crate) async fn has_no_keys(client: &Client) -> Result<bool, Error> {
    let mut scan = client.scan(ScanQuery {
        page_size: 1,
        keys_only: true,
        ..ScanQuery::default()
    });
    while let Some(page) = scan.next_page().await? {
        if !page.entries.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
