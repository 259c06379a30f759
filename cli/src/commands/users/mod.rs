//! `kv user` and `kv whoami`: manage users and inspect their permissions.

mod export_format;
mod import_export;
mod output;
mod rate_limits;
pub(crate) mod roles;

use bytes::Bytes;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};
use serde_json::{Value, json};

use super::confirm;
use crate::app::{App, arg_bytes};
use crate::args::UserCommand;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, password};
use output::{describe_grants, grant_json, print_change};

/// Sends a change of users or roles to the Raft group that stores the cluster metadata. The
/// response lists the nodes that have not confirmed the change.
macro_rules! change {
    ($admin:expr, $call:ident, $request:ident) => {{
        use $crate::commands::control::{ResendPolicy, change};
        let response = change(
            $admin,
            ResendPolicy::Never,
            |node: meridian_client::NodeAdmin| {
                let request = $request.clone();
                async move { node.$call(request).await }
            },
        );
        response.await?
    }};
}
use change;

/// Describes the state after a committed change. Returns a generic message if the users cannot be
/// read, or are older than the change, because the command has succeeded in any case.
async fn describe_change(
    app: &mut App<'_>,
    admin: &Admin,
    response: &wire::AccessResponse,
    describe: impl FnOnce(&wire::UserListResponse) -> String,
) -> String {
    match fetch_users(admin).await {
        Ok(listed) if listed.revision >= response.revision => return describe(&listed),
        Ok(_) => {}
        Err(error) => app.out.hint(&format!(
            "note: the change is committed, but its result could not be read: {}",
            error.message()
        )),
    }
    "was updated".to_owned()
}

async fn fetch_users(admin: &Admin) -> Result<wire::UserListResponse, Error> {
    let call = |node: NodeAdmin| async move { node.user_list(wire::UserListRequest {}).await };
    admin.any_node(call).await
}

pub(crate) async fn run(app: &mut App<'_>, command: UserCommand) -> CommandResult {
    let admin = app.client().await?.admin();
    match command {
        UserCommand::List => list_users(app, &admin).await,
        UserCommand::Limit { name, rate } => rate_limits::set(app, &admin, &name, rate).await,
        UserCommand::Export { file } => import_export::export(app, &admin, file.as_deref()).await,
        UserCommand::Import {
            file,
            allow_anonymous,
        } => Box::pin(import_export::import(app, &admin, &file, allow_anonymous)).await,
        UserCommand::Check {
            name,
            right,
            of,
            key,
        } => {
            let on = Some(wire::Scope {
                all: of.is_none(),
                keyspace: of.unwrap_or_default(),
                prefix: Bytes::new(),
            });
            let request = wire::CheckRequest {
                user: name,
                right,
                on,
                key: key.as_deref().map_or_else(Bytes::new, arg_bytes),
            };
            Box::pin(check_permission(app, &admin, request)).await
        }
        UserCommand::Create { name, roles } => create(app, &admin, name, roles).await,
        UserCommand::Roles { name, add, remove } => {
            change_roles(app, &admin, name, add, remove).await
        }
        UserCommand::Password {
            name,
            from,
            remove,
            allow_anonymous,
        } => {
            let password = (!remove)
                .then(|| password::read_new(from.as_deref()))
                .transpose()?;
            set_password(app, &admin, &name, password, allow_anonymous).await
        }
        UserCommand::Revoke { name } => revoke(app, &admin, &name).await,
        UserCommand::Delete {
            name,
            confirm: send,
        } => {
            if confirm::should_prompt(app, send) {
                let warning = format!(
                    "This deletes user {name} and invalidates the user's password and certificates"
                );
                confirm::prompt(app, &warning).await?;
            }
            let request = wire::UserDeleteRequest { user: name.clone() };
            let response = change!(&admin, user_delete, request);
            print_user_change(app, &name, "was deleted", &response)
        }
    }
}

async fn create(
    app: &mut App<'_>,
    admin: &Admin,
    name: String,
    roles: Vec<String>,
) -> CommandResult {
    let line = if roles.is_empty() {
        "was created without roles and has no permissions yet".to_owned()
    } else {
        format!("was created with roles: {}", roles.join(", "))
    };
    let user = name.clone();
    let request = wire::UserCreateRequest { user, roles };
    let response = change!(admin, user_create, request);
    print_user_change(app, &name, &line, &response)?;
    print_revocation_hint(app, &name, &response);
    Ok(CommandStatus::Success)
}

async fn set_password(
    app: &mut App<'_>,
    admin: &Admin,
    name: &str,
    password: Option<String>,
    allow_anonymous: bool,
) -> CommandResult {
    let line = if password.is_some() {
        "has a new password"
    } else {
        "no longer has a password"
    };
    let request = wire::UserPasswordRequest {
        user: name.to_owned(),
        password: password.unwrap_or_default(),
        allow_anonymous,
    };
    let response = change!(admin, user_password, request);
    print_user_change(app, name, line, &response)
}

async fn revoke(app: &mut App<'_>, admin: &Admin, name: &str) -> CommandResult {
    let request = wire::UserRevokeRequest {
        user: name.to_owned(),
    };
    let response = change!(admin, user_revoke, request);
    print_user_change(
        app,
        name,
        "can no longer authenticate with previously issued certificates",
        &response,
    )?;
    print_revocation_hint(app, name, &response);
    Ok(CommandStatus::Success)
}

async fn change_roles(
    app: &mut App<'_>,
    admin: &Admin,
    name: String,
    add: Vec<String>,
    remove: Vec<String>,
) -> CommandResult {
    let user = name.clone();
    let request = wire::UserRolesRequest { user, add, remove };
    let response = change!(admin, user_roles, request);
    let line = describe_change(app, admin, &response, |listed| {
        describe_roles(listed, &name)
    })
    .await;
    print_user_change(app, &name, &line, &response)
}

fn describe_roles(listed: &wire::UserListResponse, name: &str) -> String {
    let found = listed.users.iter().find(|user| user.name == name);
    match found.map(|user| user.roles.join(", ")).unwrap_or_default() {
        none if none.is_empty() => "now has no roles".to_owned(),
        roles => format!("now has roles: {roles}"),
    }
}

fn print_user_change(
    app: &mut App<'_>,
    name: &str,
    line: &str,
    response: &wire::AccessResponse,
) -> CommandResult {
    print_change(app, "user", name, line, response)
}

/// If certificates for this user name have been revoked, prints the `--life` option with which new
/// ones must be issued. The revoked certificates may be those of an earlier user with the same
/// name.
///
/// `--life` is the user's revocation number, which increases with each revocation. A certificate is
/// valid only if it carries the current number.
fn print_revocation_hint(app: &mut App<'_>, name: &str, response: &wire::AccessResponse) {
    if response.life > 0 {
        let life = response.life;
        app.out.hint(&format!(
            "all existing certificates for user {name} are revoked. To issue a valid one, run `kv certs user {name} --life \
             {life}`. The --life value must match the user's revocation number, which increases with each revocation. Add \
             --admin for an operator certificate"
        ));
    }
}

pub(crate) async fn whoami(app: &mut App<'_>) -> CommandResult {
    let admin = app.client().await?.admin();
    let call = |node: NodeAdmin| async move { node.whoami(wire::WhoamiRequest {}).await };
    let response = admin.any_node(call).await?;
    if app.out.json {
        let grants: Vec<Value> = response.grants.iter().map(grant_json).collect();
        app.out.object(&json!({
            "name": response.name, "by": response.by, "roles": response.roles, "grants": grants, "refusal": response.refusal,
        }))?;
        return Ok(CommandStatus::Success);
    }
    let identity = match response.by.as_str() {
        "nothing" => "anonymous (the connection does not use TLS, and the node does not require authentication)".to_owned(),
        by => format!("{} (authenticated by {by})", response.name),
    };
    app.out.line(&identity)?;
    if !response.roles.is_empty() {
        app.out
            .line(&format!("roles: {}", response.roles.join(", ")))?;
    }
    app.out.line(&if response.refusal.is_empty() {
        format!("permissions: {}", describe_grants(&response.grants))
    } else {
        response.refusal
    })?;
    Ok(CommandStatus::Success)
}

async fn list_users(app: &mut App<'_>, admin: &Admin) -> CommandResult {
    let listed = fetch_users(admin).await?;
    let rates = rate_limits::fetch(app, admin).await;

    if app.out.json {
        for user in &listed.users {
            app.out.object(&json!({
                "user": user.name, "roles": user.roles, "life": user.life,
                "has_password": user.has_password, "deleted": user.deleted,
                "rate_limit": rates.get(&user.name),
            }))?;
        }
        return Ok(CommandStatus::Success);
    }
    let rows = listed.users.iter().map(|user| {
        let roles = if user.deleted {
            "(deleted)".to_owned()
        } else {
            user.roles.join(", ")
        };
        let password = if user.has_password { "yes" } else { "no" };
        let life = match user.life {
            0 => "none revoked".to_owned(),
            life => format!("earlier certificates revoked; issue new ones with `kv certs user NAME --life {life}`"),
        };
        let rate = rates.get(&user.name).map(|rate| format!("{rate}/s"));
        [user.name.clone(), roles, password.to_owned(), life, rate.unwrap_or_default()]
    });
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        app.out
            .hint("no users have been created. By default, a user certificate can read and write all keys, and an operator \
             certificate can also administer the cluster");
        return Ok(CommandStatus::Success);
    }
    let header = ["user", "roles", "password", "certificates", "rate limit"];
    app.out.line(&human_format::table(header, &rows))?;
    Ok(CommandStatus::Success)
}

async fn check_permission(
    app: &mut App<'_>,
    admin: &Admin,
    request: wire::CheckRequest,
) -> CommandResult {
    let call = |node: NodeAdmin| {
        let request = request.clone();
        async move { node.user_check(request).await }
    };
    let response = admin.any_node(call).await?;
    let grant = response.grant.as_ref();
    if app.out.json {
        app.out.object(&json!({
            "allowed": response.allowed, "role": response.role, "grant": grant.map(grant_json), "refusal": response.refusal,
        }))?;
    } else if response.allowed {
        let granted = describe_grants(grant.map(std::slice::from_ref).unwrap_or_default());
        app.out.line(&match response.role.as_str() {
            "" => "yes, allowed by default. No user with this name has been created, so the permissions depend only on \
             whether the client has a user certificate or an operator certificate".to_owned(),
            role => format!("yes, through role {role}: {granted}"),
        })?;
    } else {
        app.out.line(&format!("no: {}", response.refusal))?;
    }
    if response.allowed {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::denied())
    }
}
