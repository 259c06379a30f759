//! `kv user` and `kv whoami`: manage users and inspect their permissions.

mod kept;
mod moving;
pub(crate) mod roles;
mod words;

use bytes::Bytes;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};
use serde_json::{Value, json};

use super::ask;
use crate::app::{App, bytes_of};
use crate::args::UserCommand;
use crate::exit::{Done, Failure, Outcome};
use crate::{human, password};
use words::{grant_json, may, told};

/// Sends a change of users or roles to the control group. The response lists the nodes that have
/// not confirmed the change.
macro_rules! change {
    ($admin:expr, $call:ident, $request:ident) => {{
        use $crate::commands::control::{Resend, change};
        let asked = change($admin, Resend::Never, |node: meridian_client::NodeAdmin| {
            let request = $request.clone();
            async move { node.$call(request).await }
        });
        asked.await?
    }};
}
use change;

/// The message for a change whose result cannot be described, because the queried node has not
/// applied the change yet.
const CHANGED: &str = "was updated";

async fn list(admin: &Admin) -> Result<wire::UserListResponse, Error> {
    let ask = |node: NodeAdmin| async move { node.user_list(wire::UserListRequest {}).await };
    admin.any_node(ask).await
}

pub(crate) async fn run(app: &mut App<'_>, command: UserCommand) -> Outcome {
    let admin = app.client().await?.admin();
    match command {
        UserCommand::List => users(app, &admin).await,
        UserCommand::Export { file } => moving::export(app, &admin, file.as_deref()).await,
        UserCommand::Import { file } => Box::pin(moving::import(app, &admin, &file)).await,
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
                key: key.as_deref().map_or_else(Bytes::new, bytes_of),
            };
            Box::pin(check(app, &admin, request)).await
        }
        UserCommand::Create { name, roles } => create(app, &admin, name, roles).await,
        UserCommand::Roles { name, add, remove } => {
            change_roles(app, &admin, name, add, remove).await
        }
        UserCommand::Password { name, from, remove } => {
            let (password, line) = if remove {
                (String::new(), "no longer has a password")
            } else {
                (password::new(from.as_deref())?, "has a new password")
            };
            let user = name.clone();
            let request = wire::UserPasswordRequest { user, password };
            let answer = change!(&admin, user_password, request);
            tell(app, &name, line, &answer)
        }
        UserCommand::Revoke { name } => {
            let request = wire::UserRevokeRequest { user: name.clone() };
            let answer = change!(&admin, user_revoke, request);
            tell(
                app,
                &name,
                "can no longer authenticate with previously issued certificates",
                &answer,
            )?;
            tell_life(app, &name, &answer);
            Ok(Done::AsAsked)
        }
        UserCommand::Delete { name, ask } => {
            if ask::is_due(app, ask) {
                let what = format!(
                    "This deletes user {name} and invalidates the user's password and certificates"
                );
                ask::agree(app, &what).await?;
            }
            let request = wire::UserDeleteRequest { user: name.clone() };
            let answer = change!(&admin, user_delete, request);
            tell(app, &name, "was deleted", &answer)
        }
    }
}

async fn create(app: &mut App<'_>, admin: &Admin, name: String, roles: Vec<String>) -> Outcome {
    let line = if roles.is_empty() {
        "was created without roles and has no permissions yet".to_owned()
    } else {
        format!("was created with roles: {}", roles.join(", "))
    };
    let user = name.clone();
    let request = wire::UserCreateRequest { user, roles };
    let answer = change!(admin, user_create, request);
    tell(app, &name, &line, &answer)?;
    tell_life(app, &name, &answer);
    Ok(Done::AsAsked)
}

async fn change_roles(
    app: &mut App<'_>,
    admin: &Admin,
    name: String,
    add: Vec<String>,
    remove: Vec<String>,
) -> Outcome {
    let user = name.clone();
    let request = wire::UserRolesRequest { user, add, remove };
    let answer = change!(admin, user_roles, request);
    let listed = list(admin).await?;
    let line = if listed.revision < answer.revision {
        CHANGED.to_owned()
    } else {
        now(&listed, &name)
    };
    tell(app, &name, &line, &answer)
}

fn now(listed: &wire::UserListResponse, name: &str) -> String {
    let now = listed.users.iter().find(|user| user.name == name);
    match now.map(|user| user.roles.join(", ")).unwrap_or_default() {
        none if none.is_empty() => "now has no roles".to_owned(),
        roles => format!("now has roles: {roles}"),
    }
}

fn tell(app: &mut App<'_>, name: &str, line: &str, answer: &wire::AccessResponse) -> Outcome {
    told(app, "user", name, line, answer)
}

/// Prints the `--life` value that new certificates need, if certificates for this user name have
/// been revoked, for example those of an earlier user with the same name. A certificate is valid
/// only if it carries the user's current revocation number.
fn tell_life(app: &mut App<'_>, name: &str, answer: &wire::AccessResponse) {
    if answer.life > 0 {
        let life = answer.life;
        app.out.hint(&format!(
            "all existing certificates for user {name} are revoked. To issue a valid one, run `kv certs user {name} --life \
             {life}`. The --life value must match the user's revocation number, which increases with each revocation. Add \
             --admin for an operator certificate"
        ));
    }
}

pub(crate) async fn whoami(app: &mut App<'_>) -> Outcome {
    let admin = app.client().await?.admin();
    let ask = |node: NodeAdmin| async move { node.whoami(wire::WhoamiRequest {}).await };
    let found = admin.any_node(ask).await?;
    if app.out.json {
        let grants: Vec<Value> = found.grants.iter().map(grant_json).collect();
        app.out.object(&json!({
            "name": found.name, "by": found.by, "roles": found.roles, "grants": grants, "refusal": found.refusal,
        }))?;
        return Ok(Done::AsAsked);
    }
    let who = match found.by.as_str() {
        "nothing" => "anonymous (the connection does not use TLS, and the node does not require authentication)".to_owned(),
        by => format!("{} (authenticated by {by})", found.name),
    };
    app.out.line(&who)?;
    if !found.roles.is_empty() {
        app.out
            .line(&format!("roles: {}", found.roles.join(", ")))?;
    }
    app.out.line(&if found.refusal.is_empty() {
        format!("permissions: {}", may(&found.grants))
    } else {
        found.refusal
    })?;
    Ok(Done::AsAsked)
}

async fn users(app: &mut App<'_>, admin: &Admin) -> Outcome {
    let listed = list(admin).await?;
    if app.out.json {
        for user in &listed.users {
            app.out.object(&json!({
                "user": user.name, "roles": user.roles, "life": user.life,
                "has_password": user.has_password, "deleted": user.deleted,
            }))?;
        }
        return Ok(Done::AsAsked);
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
        [user.name.clone(), roles, password.to_owned(), life]
    });
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        app.out
            .hint("no users have been created. By default, a user certificate can read and write all keys, and an operator \
             certificate can also administer the cluster");
        return Ok(Done::AsAsked);
    }
    let head = ["user", "roles", "password", "certificates"];
    app.out.line(&human::table(head, &rows))?;
    Ok(Done::AsAsked)
}

async fn check(app: &mut App<'_>, admin: &Admin, request: wire::CheckRequest) -> Outcome {
    let ask = |node: NodeAdmin| {
        let request = request.clone();
        async move { node.user_check(request).await }
    };
    let found = admin.any_node(ask).await?;
    let grant = found.grant.as_ref();
    if app.out.json {
        app.out.object(&json!({
            "allowed": found.allowed, "role": found.role, "grant": grant.map(grant_json), "refusal": found.refusal,
        }))?;
    } else if found.allowed {
        let granted = may(grant.map(std::slice::from_ref).unwrap_or_default());
        app.out.line(&match found.role.as_str() {
            "" => "yes, allowed by default. No user with this name has been created, so the permissions depend only on \
             whether the client has a user certificate or an operator certificate".to_owned(),
            role => format!("yes, through role {role}: {granted}"),
        })?;
    } else {
        app.out.line(&format!("no: {}", found.refusal))?;
    }
    if found.allowed {
        Ok(Done::AsAsked)
    } else {
        Err(Failure::denied())
    }
}
