//! `kv user export` and `kv user import`: copy users, roles, grants and password hashes out of and
//! into a cluster.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};
use serde_json::json;

use super::change;
use super::kept::{Kept, Role};
use crate::app::App;
use crate::exit::{Done, Failure, Outcome};
use crate::human;

async fn all(admin: &Admin) -> Result<Kept, Error> {
    let ask = |node: NodeAdmin| async move { node.user_export(wire::UserExportRequest {}).await };
    admin.any_node(ask).await.map(Kept::from)
}

/// Exports all users and roles to a file that only its owner can read, or to standard output.
pub(super) async fn export(app: &mut App<'_>, admin: &Admin, file: Option<&Path>) -> Outcome {
    let kept = all(admin).await?;
    let text = kept.to_text()?;
    let Some(file) = file else {
        app.out.bytes(text.as_bytes())?;
        return Ok(Done::AsAsked);
    };
    write(file, &text)
        .map_err(|error| Failure::other(format!("cannot write {}: {error}", file.display())))?;
    let (users, roles) = (kept.users.len(), kept.roles.len());
    if app.out.json {
        app.out.object(&json!({ "users": users, "roles": roles }))?;
    } else {
        let file = file.display();
        app.out.line(&format!(
            "exported {} to {file}",
            users_and_roles(users, roles)
        ))?;
    }
    Ok(Done::AsAsked)
}

fn users_and_roles(users: usize, roles: usize) -> String {
    format!(
        "{} and {}",
        human::counted(users, "user", "users"),
        human::counted(roles, "role", "roles")
    )
}

/// Writes a file atomically, by renaming a temporary file.
fn write(file: &Path, text: &str) -> std::io::Result<()> {
    let folder = file.parent().filter(|folder| *folder != Path::new(""));
    let mut written = tempfile::NamedTempFile::new_in(folder.unwrap_or(Path::new(".")))?;
    written.write_all(text.as_bytes())?;
    written.as_file().sync_all()?;
    written.persist(file)?;
    Ok(())
}

fn read(file: &Path) -> Result<Kept, Failure> {
    let text = if file == Path::new("-") {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(file)
    };
    let text =
        text.map_err(|error| Failure::other(format!("cannot read {}: {error}", file.display())))?;
    Kept::of_text(&text)
}

/// Imports the users, roles and grants that the cluster does not have yet. Running an interrupted
/// import again completes it.
pub(super) async fn import(app: &mut App<'_>, admin: &Admin, file: &Path) -> Outcome {
    let kept = read(file)?;
    refuse_clashes(&kept, &all(admin).await?)?;
    refuse_unknown(admin, &kept).await?;
    let mut behind = BTreeSet::new();
    for role in &kept.roles {
        let name = &role.name;
        let request = wire::RoleCreateRequest { role: name.clone() };
        behind.extend(change!(admin, role_create, request).behind);
        for grant in role.grants()? {
            let request = wire::RoleGrantRequest {
                role: name.clone(),
                grant: Some(grant),
            };
            behind.extend(change!(admin, role_grant, request).behind);
        }
    }
    for user in &kept.users {
        let request = wire::UserImportRequest {
            user: Some(user.into()),
        };
        behind.extend(change!(admin, user_import, request).behind);
    }
    let (users, roles) = (kept.users.len(), kept.roles.len());
    if app.out.json {
        app.out
            .object(&json!({ "users": users, "roles": roles, "behind": behind }))?;
    } else {
        app.out
            .line(&format!("imported {}", users_and_roles(users, roles)))?;
    }
    if behind.is_empty() {
        return Ok(Done::AsAsked);
    }
    let behind: Vec<String> = behind.into_iter().collect();
    app.out.note(&format!(
        "these nodes have not confirmed the whole import and may still enforce the previous permissions: {}",
        behind.join(", ")
    ));
    Err(Failure::incomplete())
}

/// Fails if a user or role in the file already exists in the cluster with different settings.
///
/// The existing entry is not changed. Nothing else is imported either, because a partial import
/// could be mistaken for a complete one.
fn refuse_clashes(kept: &Kept, there: &Kept) -> Result<(), Failure> {
    let users = kept.users.iter().filter(|user| {
        let mut there = there.users.iter();
        there.any(|one| one.name == user.name && !user.may_become(one))
    });
    let users = users.map(|user| format!("user {}", user.name));
    let roles = kept.roles.iter().filter(|role| {
        let mut there = there.roles.iter();
        there.any(|one| one.name == role.name && !role.has_all_of(one))
    });
    let roles = roles.map(|role| format!("role {}", role.name));
    let clashes: Vec<String> = users.chain(roles).collect();
    if clashes.is_empty() {
        return Ok(());
    }
    Err(Failure::other(format!(
        "nothing was imported, because these already exist in the cluster with different settings: {}. Remove them from the file or \
         delete them from the cluster, then retry",
        clashes.join(", ")
    )))
}

async fn refuse_unknown(admin: &Admin, kept: &Kept) -> Result<(), Failure> {
    let ask = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
    let topology = admin.any_node(ask).await?;
    let known: BTreeSet<String> = topology.keyspaces.into_iter().map(|one| one.name).collect();
    let named = kept.roles.iter().flat_map(Role::keyspaces);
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
