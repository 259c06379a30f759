//! The `Users` service of `admin.v1`, which manages users, roles and permissions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::Error;
use meridian_core::api::request::{Request as CoreRequest, Response as CoreResponse};
use meridian_core::api::users::UsersRequest;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::Users;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::users_server::Users as UsersService;
use tonic::{Request, Response, Status};

use super::user_import;
use super::{AdminCtx, authorize_operator, control_call};
use crate::access::{Caller, Principal};
use crate::connections::RemoteInfo;
use crate::convert::{ApiError, users as convert};
use crate::service::AdminService;

/// Time reserved from a call's deadline for sending the response after a change is committed.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

/// Timeout of one attempt to change a user or role, after which the request is sent again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay between two attempts to change a user or role.
const RETRY_DELAY: Duration = Duration::from_millis(100);

type RpcResult<T> = Result<Response<T>, Status>;

/// The principal that requests a change to users or roles, and the context of the authorized call.
type UserChangeCtx = (Option<Principal>, AdminCtx);

fn authorize_change<T>(request: &Request<T>) -> Result<UserChangeCtx, Status> {
    let principal = request.extensions().get::<Principal>().cloned();
    Ok((principal, authorize_operator(request)?))
}

/// Rejects a call that carries passwords or password hashes if it could be eavesdropped on, that
/// is, if it is neither encrypted nor from a loopback address.
fn require_private_channel<T>(request: &Request<T>) -> Result<(), Status> {
    let remote = request.extensions().get::<RemoteInfo>();
    let is_exposed = remote.is_none_or(|remote| {
        let is_plain_text = matches!(remote.caller, Caller::Anonymous | Caller::PlainText);
        is_plain_text && !remote.address.ip().to_canonical().is_loopback()
    });
    if is_exposed {
        return Err(to_status(ApiError::plain_text_password()));
    }
    Ok(())
}

fn to_status(error: ApiError) -> Status {
    error.to_status()
}

/// Returns the users and roles that result from applying all `changes` in order.
fn apply_all(catalog: &Catalog, users: &Users, changes: &[UsersRequest]) -> Result<Users, Error> {
    let mut changes = changes.iter().cloned();
    changes.try_fold(users.clone(), |users, change| {
        catalog.users_after(&users, change)
    })
}

/// Returns the error message for the user `name`, whose change would remove their own permission to
/// manage users.
fn lockout_message(name: &str, changes: &[UsersRequest]) -> String {
    let suggestion = match changes {
        [UsersRequest::UserCreate { roles, .. }, ..] if !roles.contains("operator") => {
            format!(
                ", or create the user with the operator role: kv user create {name} --role operator"
            )
        }
        _ => String::new(),
    };
    let target = changes.iter().find_map(convert::target_user);
    let target = target.map_or_else(String::new, |user| format!(" to user {user}"));
    format!(
        "the change{target} was rejected because it would remove your own permission to manage users and nodes. Ask another operator \
         to make the change{suggestion}"
    )
}

impl AdminService {
    fn users(&self) -> Arc<Users> {
        Arc::clone(&self.user_directory.users.borrow())
    }

    /// Rejects `changes` if they would remove the caller's own permission to manage users, because
    /// the caller may be the last user who has it. Only the combined result of all changes is
    /// checked.
    fn check_no_lockout(
        &self,
        changes: &[UsersRequest],
        principal: Option<&Principal>,
    ) -> Result<(), ApiError> {
        let Some(principal) = principal else {
            return Ok(());
        };
        let users = self.users();
        let can_manage = |users: &Users| {
            self.user_directory
                .permissions_for(principal.caller(), users)
                .is_cluster_admin()
        };
        let after = apply_all(&self.calls.shared.catalog(), &users, changes);
        // An invalid change passes this check. It is rejected later, where it is validated, with
        // the specific reason.
        let is_lockout = after.is_ok_and(|after| can_manage(&users) && !can_manage(&after));
        if !is_lockout {
            return Ok(());
        }
        let name = principal.caller().name().unwrap_or("USER");
        Err(ApiError::invalid(
            "INVALID_ARGUMENT",
            lockout_message(name, changes),
        ))
    }

    async fn change_users(
        &self,
        change: UsersRequest,
        (principal, ctx): UserChangeCtx,
    ) -> RpcResult<pb::AccessResponse> {
        let changes = std::slice::from_ref(&change);
        self.check_no_lockout(changes, principal.as_ref())
            .map_err(to_status)?;
        self.apply_user_change(change, ctx).await
    }

    /// Applies a change to users or roles, and returns once every reachable node enforces it. Does
    /// not check whether the caller would lose their own permission to manage users.
    async fn apply_user_change(
        &self,
        change: UsersRequest,
        (authorized, timeout): AdminCtx,
    ) -> RpcResult<pb::AccessResponse> {
        let started = Instant::now();
        let user = convert::target_user(&change).map(str::to_owned);
        let result = self.send_user_change(&change, (authorized, timeout)).await;
        let result = result.map_err(|error| to_status(ApiError::from_core(error)))?;
        let CoreResponse::UsersChanged(revision) = result else {
            return Err(to_status(ApiError::unexpected_response()));
        };
        let remaining = timeout.saturating_sub(started.elapsed() + RESPONSE_MARGIN);
        let behind = self
            .calls
            .links
            .nodes_with_stale_users(revision, remaining)
            .await;
        let users = self.users();
        let user = user.and_then(|user| users.users.get(&user));
        Ok(Response::new(pb::AccessResponse {
            revision,
            behind,
            life: user.map_or(0, |user| user.revocation_number),
        }))
    }

    /// Sends a change to users or roles to the control group (the Raft group that stores the
    /// cluster metadata). Retries until it gets a result or the timeout expires, because the
    /// group's leader may just have been lost. Retrying is safe because the request is idempotent.
    async fn send_user_change(
        &self,
        change: &UsersRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<CoreResponse, Error> {
        let deadline = Instant::now() + timeout;
        let mut is_retry = false;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let request = CoreRequest::Users(Box::new(change.clone()));
            let attempt = self.calls.call(
                control_call(request, authorized),
                remaining.min(ATTEMPT_TIMEOUT),
            );
            match attempt.await {
                Err(Error::DeadlineExceeded { .. } | Error::NotLeader { .. } | Error::NoQuorum)
                    if remaining > ATTEMPT_TIMEOUT =>
                {
                    is_retry = true;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(Error::InvalidArgument { .. })
                    if is_retry && self.is_already_deleted(change) =>
                {
                    return Ok(CoreResponse::UsersChanged(self.users().revision));
                }
                result => return result,
            }
        }
    }

    /// Returns whether the user or role that `change` deletes is already deleted. On a retry, this
    /// means that an earlier attempt succeeded and its response was lost.
    fn is_already_deleted(&self, change: &UsersRequest) -> bool {
        let users = self.users();
        if let UsersRequest::RoleDelete { role } = change {
            return !users.roles.contains_key(role);
        }
        let deleted = |user| users.users.get(user).is_some_and(|user| user.deleted);
        matches!(change, UsersRequest::UserDelete { user } if deleted(user))
    }

    /// Sets or clears a user's password. The password is hashed on this node, and only the hash is
    /// sent on.
    async fn set_password(
        &self,
        request: Request<pb::UserPasswordRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        require_private_channel(&request)?;
        let pb::UserPasswordRequest { user, password } = request.into_inner();
        let hash = if password.is_empty() {
            None
        } else {
            Some(self.passwords.hash(password).await.map_err(to_status)?)
        };
        self.change_users(UsersRequest::Password { user, hash }, ctx)
            .await
    }
}

#[tonic::async_trait]
impl UsersService for AdminService {
    async fn whoami(&self, request: Request<pb::WhoamiRequest>) -> RpcResult<pb::WhoamiResponse> {
        let principal = request.extensions().get::<Principal>();
        let principal = principal.ok_or_else(|| to_status(ApiError::login_failed()))?;
        let catalog = self.calls.shared.catalog();
        Ok(Response::new(convert::whoami(principal, &catalog)))
    }

    async fn check(&self, request: Request<pb::CheckRequest>) -> RpcResult<pb::CheckResponse> {
        authorize_operator(&request)?;
        let catalog = self.calls.shared.catalog();
        let checked = convert::check_access(&self.user_directory, &catalog, request.into_inner());
        checked.map(Response::new).map_err(to_status)
    }

    async fn list(&self, request: Request<pb::UserListRequest>) -> RpcResult<pb::UserListResponse> {
        authorize_operator(&request)?;
        let catalog = self.calls.shared.catalog();
        Ok(Response::new(convert::list(&self.users(), &catalog)))
    }

    async fn role_create(
        &self,
        request: Request<pb::RoleCreateRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let role = request.into_inner().role;
        self.change_users(UsersRequest::RoleCreate { role }, ctx)
            .await
    }

    async fn role_delete(
        &self,
        request: Request<pb::RoleDeleteRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let role = request.into_inner().role;
        self.change_users(UsersRequest::RoleDelete { role }, ctx)
            .await
    }

    async fn role_grant(
        &self,
        request: Request<pb::RoleGrantRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let pb::RoleGrantRequest { role, grant } = request.into_inner();
        let permissions = convert::grant_from_wire(role, grant).map_err(to_status)?;
        self.change_users(UsersRequest::Grant(permissions), ctx)
            .await
    }

    async fn role_revoke(
        &self,
        request: Request<pb::RoleRevokeRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let pb::RoleRevokeRequest { role, grant } = request.into_inner();
        let permissions = convert::grant_from_wire(role, grant).map_err(to_status)?;
        self.change_users(UsersRequest::Revoke(permissions), ctx)
            .await
    }

    async fn user_create(
        &self,
        request: Request<pb::UserCreateRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let pb::UserCreateRequest { user, roles } = request.into_inner();
        let roles = roles.into_iter().collect();
        self.change_users(UsersRequest::UserCreate { user, roles }, ctx)
            .await
    }

    async fn user_roles(
        &self,
        request: Request<pb::UserRolesRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let pb::UserRolesRequest { user, add, remove } = request.into_inner();
        let (add, remove) = (add.into_iter().collect(), remove.into_iter().collect());
        self.change_users(UsersRequest::UserRoles { user, add, remove }, ctx)
            .await
    }

    async fn user_password(
        &self,
        request: Request<pb::UserPasswordRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        self.set_password(request).await
    }

    async fn user_revoke(
        &self,
        request: Request<pb::UserRevokeRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let user = request.into_inner().user;
        let life = self
            .users()
            .users
            .get(&user)
            .map_or(0, |user| user.revocation_number);
        self.change_users(
            UsersRequest::RevokeCertificates {
                user,
                revocation_number: life,
            },
            ctx,
        )
        .await
    }

    async fn user_delete(
        &self,
        request: Request<pb::UserDeleteRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        let user = request.into_inner().user;
        self.change_users(UsersRequest::UserDelete { user }, ctx)
            .await
    }

    async fn export(
        &self,
        request: Request<pb::UserExportRequest>,
    ) -> RpcResult<pb::UserExportResponse> {
        authorize_operator(&request)?;
        require_private_channel(&request)?;
        let catalog = self.calls.shared.catalog();
        Ok(Response::new(convert::export(&self.users(), &catalog)))
    }

    async fn import(
        &self,
        request: Request<pb::UserImportRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let (principal, ctx) = authorize_change(&request)?;
        require_private_channel(&request)?;
        let exported = request.into_inner().user.unwrap_or_default();
        let mut last = pb::AccessResponse {
            revision: self.users().revision,
            ..pb::AccessResponse::default()
        };
        let existing = self.users().users.get(&exported.name).cloned();
        let changes =
            user_import::import_requests(existing.as_ref(), exported).map_err(to_status)?;
        // Check all steps together, because one step may remove a permission that the next one
        // restores.
        self.check_no_lockout(&changes, principal.as_ref())
            .map_err(to_status)?;
        for change in changes {
            last = self.apply_user_change(change, ctx).await?.into_inner();
        }
        Ok(Response::new(last))
    }
}

#[cfg(test)]
mod tests {
    use meridian_tls::{Identity, Role};

    use super::*;
    use crate::access::UserDirectory;

    fn exported_user(roles: &[&str]) -> pb::KeptUser {
        pb::KeptUser {
            name: "alice".to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            life: 1,
            ..pb::KeptUser::default()
        }
    }

    /// Imports the user alice with `roles`, and returns whether a certificate that she had before
    /// the import allows her to manage users.
    fn can_manage_users(roles: &[&str]) -> bool {
        let users = Users::default();
        let changes = user_import::import_requests(None, exported_user(roles)).unwrap();
        let after = apply_all(&Catalog::default(), &users, &changes).unwrap();
        let directory = UserDirectory {
            users: tokio::sync::watch::channel(Arc::new(users)).1,
            grants_required: false,
            denials: Arc::default(),
        };
        let alice = Identity::new("demo", Role::Operator, "alice").unwrap();
        let alice = Caller::Certificate(Arc::new(alice.with_revocation_number(1)));
        directory.permissions_for(&alice, &after).is_cluster_admin()
    }

    #[test]
    fn lockout_check_uses_the_result_of_all_import_steps() {
        assert!(can_manage_users(&["operator"]));
        assert!(!can_manage_users(&["reader"]));
    }

    #[test]
    fn lockout_message_suggests_operator_role_only_if_not_requested() {
        let changes = |roles| user_import::import_requests(None, exported_user(roles)).unwrap();
        let message = lockout_message("alice", &changes(&["reader"]));
        assert!(message.contains("to user alice was rejected"), "{message}");
        assert!(message.contains("--role operator"), "{message}");
        let message = lockout_message("alice", &changes(&["operator"]));
        assert!(!message.contains("--role operator"), "{message}");
    }
}
