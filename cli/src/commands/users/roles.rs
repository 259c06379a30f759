//! `kv role`: creates, lists and deletes roles, and grants and revokes their permissions.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use super::words::{grant_json, may, told};
use super::{CHANGED, change, list};
use crate::app::{App, optional_bytes};
use crate::args::{OnArgs, RightsArgs, RoleCommand};
use crate::commands::ask;
use crate::exit::{Done, Failure, Outcome};
use crate::human;

pub(crate) async fn run(app: &mut App<'_>, command: RoleCommand) -> Outcome {
    let admin = app.client().await?.admin();
    let (role, answer) = match command {
        RoleCommand::List => return roles(app, &admin).await,
        RoleCommand::Create { name } => {
            let request = wire::RoleCreateRequest { role: name.clone() };
            (name, change!(&admin, role_create, request))
        }
        RoleCommand::Delete { name, ask } => {
            if ask::is_due(app, ask) {
                ask::agree(
                    app,
                    &format!("This deletes role {name} and removes it from all users"),
                )
                .await?;
            }
            let request = wire::RoleDeleteRequest { role: name.clone() };
            (name, change!(&admin, role_delete, request))
        }
        RoleCommand::Grant(args) => {
            let (role, grant) = granted(app, args)?;
            let named = role.clone();
            let request = wire::RoleGrantRequest { role: named, grant };
            (role, change!(&admin, role_grant, request))
        }
        RoleCommand::Revoke(args) => {
            let (role, grant) = granted(app, args)?;
            let named = role.clone();
            let request = wire::RoleRevokeRequest { role: named, grant };
            (role, change!(&admin, role_revoke, request))
        }
    };
    let listed = list(&admin).await?;
    let line = if listed.revision < answer.revision {
        CHANGED.to_owned()
    } else {
        now(&listed, &role)
    };
    told(app, "role", &role, &line, &answer)
}

fn now(listed: &wire::UserListResponse, role: &str) -> String {
    let mut roles = listed.roles.iter();
    roles.find(|found| found.name == role).map_or_else(
        || "was deleted".to_owned(),
        |role| format!("has permissions: {}", may(&role.grants)),
    )
}

/// Returns the role name and the grant to add or revoke. The scope must be explicit: an omitted
/// scope never means the entire cluster.
fn granted(app: &App<'_>, args: RightsArgs) -> Result<(String, Option<wire::Grant>), Failure> {
    let RightsArgs { role, rights, on } = args;
    let OnArgs { all, prefix } = on;
    let keyspace = app.settings.keyspace.clone().filter(|_| !all);
    if keyspace.is_none() && !all {
        let how = "specify the scope of the permissions: -k KEYSPACE for one keyspace, -k KEYSPACE --prefix PREFIX for some of its \
            keys, or --all for the whole cluster";
        return Err(Failure::usage(how));
    }
    let on = Some(wire::Scope {
        all,
        keyspace: keyspace.unwrap_or_default(),
        prefix: optional_bytes(prefix.as_ref()),
    });
    Ok((role, Some(wire::Grant { rights, on })))
}

async fn roles(app: &mut App<'_>, admin: &Admin) -> Outcome {
    let listed = list(admin).await?;
    if app.out.json {
        for role in &listed.roles {
            let grants: Vec<Value> = role.grants.iter().map(grant_json).collect();
            let (name, built_in) = (&role.name, role.built_in);
            app.out
                .object(&json!({"role": name, "built_in": built_in, "grants": grants}))?;
        }
        return Ok(Done::AsAsked);
    }
    let rows = listed.roles.iter();
    let rows: Vec<_> = rows
        .map(|role| [role.name.clone(), may(&role.grants)])
        .collect();
    app.out
        .line(&human::table(["role", "permissions"], &rows))?;
    Ok(Done::AsAsked)
}
