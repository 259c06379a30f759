//! `kv user export` and `kv user import`: copy users, roles, grants and password hashes out of and
//! into a cluster.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};
use serde_json::json;

use super::change;
use super::export_format::{ExportedRole, UsersFile};
use crate::app::App;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;

async fn fetch_export(admin: &Admin) -> Result<UsersFile, Error> {
    let call = |node: NodeAdmin| async move { node.user_export(wire::UserExportRequest {}).await };
    admin.any_node(call).await.map(UsersFile::from)
}

/// Exports all users and roles to a file that only its owner can read, or to standard output.
pub(super) async fn export(app: &mut App<'_>, admin: &Admin, file: Option<&Path>) -> CommandResult {
    let exported = fetch_export(admin).await?;
    let text = exported.to_text()?;
    let Some(file) = file else {
        app.out.bytes(text.as_bytes())?;
        return Ok(CommandStatus::Success);
    };
    write_atomically(file, &text)
        .map_err(|error| Failure::other(format!("cannot write {}: {error}", file.display())))?;
    let (users, roles) = (exported.users.len(), exported.roles.len());
    if app.out.json {
        app.out.object(&json!({ "users": users, "roles": roles }))?;
    } else {
        let file = file.display();
        app.out.line(&format!(
            "exported {} to {file}",
            format_counts(users, roles)
        ))?;
    }
    Ok(CommandStatus::Success)
}

fn format_counts(users: usize, roles: usize) -> String {
    format!(
        "{} and {}",
        human_format::pluralize(users, "user", "users"),
        human_format::pluralize(roles, "role", "roles")
    )
}

/// Writes a file atomically, by renaming a temporary file.
fn write_atomically(file: &Path, text: &str) -> std::io::Result<()> {
    let dir = file.parent().filter(|dir| *dir != Path::new(""));
    let mut temp_file = tempfile::NamedTempFile::new_in(dir.unwrap_or(Path::new(".")))?;
    temp_file.write_all(text.as_bytes())?;
    temp_file.as_file().sync_all()?;
    temp_file.persist(file)?;
    Ok(())
}

fn read_export(file: &Path) -> Result<UsersFile, Failure> {
    let text = if file == Path::new("-") {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(file)
    };
    let text =
        text.map_err(|error| Failure::other(format!("cannot read {}: {error}", file.display())))?;
    UsersFile::from_text(&text)
}

/// Imports the users, roles and grants that the cluster does not have yet. Running an interrupted
/// import again completes it.
pub(super) async fn import(
    app: &mut App<'_>,
    admin: &Admin,
    file: &Path,
    allow_anonymous: bool,
) -> CommandResult {
    let exported = read_export(file)?;
    reject_conflicts(&exported, &fetch_export(admin).await?)?;
    reject_unknown_keyspaces(admin, &exported).await?;

    let mut applied = Vec::new();
    match Box::pin(send_changes(
        admin,
        &exported,
        allow_anonymous,
        &mut applied,
    ))
    .await
    {
        Ok(()) => {}
        Err(failure) if applied.is_empty() => return Err(failure),
        Err(failure) => {
            return Err(failure.after_change(
                "part of the file was imported (run the command again to continue)",
            ));
        }
    }

    let behind = applied.into_iter().flat_map(|response| response.behind);
    let behind: BTreeSet<String> = behind.collect();
    let (users, roles) = (exported.users.len(), exported.roles.len());
    if app.out.json {
        app.out
            .object(&json!({ "users": users, "roles": roles, "behind": behind }))?;
    } else {
        app.out
            .line(&format!("imported {}", format_counts(users, roles)))?;
    }
    if behind.is_empty() {
        return Ok(CommandStatus::Success);
    }
    let behind: Vec<String> = behind.into_iter().collect();
    app.out.note(&format!(
        "these nodes have not confirmed the whole import and may still enforce the previous permissions: {}",
        behind.join(", ")
    ));
    Err(Failure::incomplete())
}

/// Creates the roles, grants and users of `exported`, and appends the response of each change to
/// `applied`.
async fn send_changes(
    admin: &Admin,
    exported: &UsersFile,
    allow_anonymous: bool,
    applied: &mut Vec<wire::AccessResponse>,
) -> Result<(), Failure> {
    for role in &exported.roles {
        let name = &role.name;
        let request = wire::RoleCreateRequest { role: name.clone() };
        applied.push(change!(admin, role_create, request));
        for grant in role.grants()? {
            let request = wire::RoleGrantRequest {
                role: name.clone(),
                grant: Some(grant),
            };
            applied.push(change!(admin, role_grant, request));
        }
    }

    // Importing another operator would make the caller a user with other settings than those in the file.
    let caller = admin
        .any_node(|node: NodeAdmin| async move { node.whoami(wire::WhoamiRequest {}).await })
        .await?;
    let mut users: Vec<_> = exported.users.iter().collect();
    users.sort_by_key(|user| user.name != caller.name);
    for user in users {
        let request = wire::UserImportRequest {
            user: Some(user.into()),
            allow_anonymous,
        };
        applied.push(change!(admin, user_import, request));
    }
    Ok(())
}

/// Fails if a user or role in the file already exists in the cluster with different settings.
///
/// The existing entry is not changed. Nothing else is imported either, because a partial import
/// could be mistaken for a complete one.
fn reject_conflicts(exported: &UsersFile, existing: &UsersFile) -> Result<(), Failure> {
    let users = exported.users.iter().filter(|user| {
        let mut existing = existing.users.iter();
        existing.any(|other| other.name == user.name && !user.can_replace(other))
    });
    let users = users.map(|user| format!("user {}", user.name));
    let roles = exported.roles.iter().filter(|role| {
        let mut existing = existing.roles.iter();
        existing.any(|other| other.name == role.name && !role.has_all_grants_of(other))
    });
    let roles = roles.map(|role| format!("role {}", role.name));
    let conflicts: Vec<String> = users.chain(roles).collect();
    if conflicts.is_empty() {
        return Ok(());
    }
    Err(Failure::other(format!(
        "nothing was imported, because these already exist in the cluster with different settings: {}. Remove them from the file or \
         delete them from the cluster, then retry",
        conflicts.join(", ")
    )))
}

async fn reject_unknown_keyspaces(admin: &Admin, exported: &UsersFile) -> Result<(), Failure> {
    let call = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
    let topology = admin.any_node(call).await?;
    let known: BTreeSet<String> = topology
        .keyspaces
        .into_iter()
        .map(|keyspace| keyspace.name)
        .collect();
    let named = exported.roles.iter().flat_map(ExportedRole::keyspaces);
    let unknown: BTreeSet<&str> = named.filter(|name| !known.contains(*name)).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    let unknown = unknown.into_iter().collect::<Vec<_>>().join(", ");
    Err(Failure::other(format!(
        "nothing was imported, because roles in the file have grants on keyspaces that do not exist: {unknown}. Restore or create \
         those keyspaces, or remove the grants from the file, then retry"
    )))
}
