//! `kv role`: creates, lists and deletes roles, and grants and revokes their permissions.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use super::output::{describe_grants, grant_json, print_change};
use super::{change, describe_change, fetch_users};
use crate::app::{App, optional_bytes};
use crate::args::{GrantArgs, GrantScopeArgs, RoleCommand};
use crate::commands::confirm;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;

pub(crate) async fn run(app: &mut App<'_>, command: RoleCommand) -> CommandResult {
    let admin = app.client().await?.admin();
    let (role, response) = match command {
        RoleCommand::List => return list_roles(app, &admin).await,
        RoleCommand::Create { name } => {
            let request = wire::RoleCreateRequest { role: name.clone() };
            (name, change!(&admin, role_create, request))
        }
        RoleCommand::Delete {
            name,
            confirm: send,
        } => {
            if confirm::should_prompt(app, send) {
                confirm::prompt(
                    app,
                    &format!("This deletes role {name} and removes it from all users"),
                )
                .await?;
            }
            let request = wire::RoleDeleteRequest { role: name.clone() };
            (name, change!(&admin, role_delete, request))
        }
        RoleCommand::Grant(args) => {
            let (role, grant) = parse_grant(app, args)?;
            let role_name = role.clone();
            let request = wire::RoleGrantRequest {
                role: role_name,
                grant,
            };
            (role, change!(&admin, role_grant, request))
        }
        RoleCommand::Revoke(args) => {
            let (role, grant) = parse_grant(app, args)?;
            let role_name = role.clone();
            let request = wire::RoleRevokeRequest {
                role: role_name,
                grant,
            };
            (role, change!(&admin, role_revoke, request))
        }
    };
    let line = describe_change(app, &admin, &response, |listed| {
        describe_role(listed, &role)
    })
    .await;
    print_change(app, "role", &role, &line, &response)
}

fn describe_role(listed: &wire::UserListResponse, role: &str) -> String {
    let mut roles = listed.roles.iter();
    roles.find(|found| found.name == role).map_or_else(
        || "was deleted".to_owned(),
        |role| format!("has permissions: {}", describe_grants(&role.grants)),
    )
}

/// Returns the role name and the permissions to grant or revoke. The arguments must name a keyspace
/// or say `--all`: omitting both never means the entire cluster.
fn parse_grant(app: &App<'_>, args: GrantArgs) -> Result<(String, Option<wire::Grant>), Failure> {
    let GrantArgs {
        role,
        rights,
        scope: on,
    } = args;
    let GrantScopeArgs { all, prefix } = on;
    let keyspace = app.settings.keyspace.clone().filter(|_| !all);
    if keyspace.is_none() && !all {
        let message = "specify the scope of the permissions: -k KEYSPACE for one keyspace, -k KEYSPACE --prefix PREFIX for some of its \
            keys, or --all for the whole cluster";
        return Err(Failure::usage(message));
    }
    let on = Some(wire::Scope {
        all,
        keyspace: keyspace.unwrap_or_default(),
        prefix: optional_bytes(prefix.as_ref()),
    });
    Ok((role, Some(wire::Grant { rights, on })))
}

async fn list_roles(app: &mut App<'_>, admin: &Admin) -> CommandResult {
    let listed = fetch_users(admin).await?;
    if app.out.json {
        for role in &listed.roles {
            let grants: Vec<Value> = role.grants.iter().map(grant_json).collect();
            let (name, built_in) = (&role.name, role.built_in);
            app.out
                .object(&json!({"role": name, "built_in": built_in, "grants": grants}))?;
        }
        return Ok(CommandStatus::Success);
    }
    let rows = listed.roles.iter();
    let rows: Vec<_> = rows
        .map(|role| [role.name.clone(), describe_grants(&role.grants)])
        .collect();
    app.out
        .line(&human_format::table(["role", "permissions"], &rows))?;
    Ok(CommandStatus::Success)
}
