//! The `Users` service of `admin.v1`, which manages users, roles and permissions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::Error;
use meridian_core::api::request::{
    ControlRequest, Request as CoreRequest, Response as CoreResponse,
};
use meridian_core::api::users::UsersRequest;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::Users;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::users_server::Users as UsersService;
use tonic::{Request, Response, Status};

use super::catalog_change::{self, Resend};
use super::{AdminCtx, authorize_operator, user_import};
use crate::access::{Caller, Principal, RemoteInfo};
use crate::api_error::ApiError;
use crate::cluster::access_rules::{AccessRules, ClusterPolicy};
use crate::config::TlsMode;
use crate::convert::users as convert;
use crate::service::AdminService;
use crate::service::keyspace_lookup::lookup_error;

/// Time reserved from a call's deadline for sending the response after a change is committed.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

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

fn is_rejected_with(
    catalog: &Catalog,
    users: &Users,
    change: &UsersRequest,
    error: &Error,
) -> bool {
    let result = catalog.users_after(users, change.clone());
    result.is_err_and(|rejection| rejection == *error)
}

/// Returns whether `change` was valid for the users `before`, and `error` is the rejection of its
/// second application. A deletion fails like this if an earlier attempt has succeeded.
fn is_caused_by_itself(
    catalog: &Catalog,
    before: &Users,
    change: &UsersRequest,
    error: &Error,
) -> bool {
    let after = catalog.users_after(before, change.clone());
    after.is_ok_and(|after| is_rejected_with(catalog, &after, change, error))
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
        self.user_directory.users()
    }

    /// Returns `changes` with what it takes to keep the caller's permission to manage users, because the caller
    /// may be the last one who has it. An operator whose certificate is not a user becomes one first. Any other
    /// caller who would lose the permission is rejected.
    fn prevent_lockout(
        &self,
        changes: Vec<UsersRequest>,
        principal: Option<&Principal>,
    ) -> Result<Vec<UsersRequest>, ApiError> {
        let Some(caller) = principal
            .map(Principal::caller)
            .filter(|caller| self.is_lockout(caller, &changes))
        else {
            return Ok(changes);
        };

        let name = caller.name().unwrap_or("USER");
        let is_target = changes
            .iter()
            .any(|change| convert::target_user(change) == Some(name));
        let is_unregistered = caller.identity().is_some() && !self.users().users.contains_key(name);
        let register = UsersRequest::UserCreate {
            user: name.to_owned(),
            roles: ["operator".to_owned()].into(),
        };
        let extended = [&[register][..], &changes].concat();
        if is_unregistered && !is_target && !self.is_lockout(caller, &extended) {
            return Ok(extended);
        }
        Err(ApiError::invalid(
            "INVALID_ARGUMENT",
            lockout_message(name, &changes),
        ))
    }

    /// Returns whether `changes`, taken together, remove the permission of `caller` to manage users. An invalid
    /// change is rejected later, where it is validated, with the specific reason.
    fn is_lockout(&self, caller: &Caller, changes: &[UsersRequest]) -> bool {
        let (catalog, users, directory) = (
            self.calls.cluster.catalog(),
            self.users(),
            &self.user_directory,
        );
        let mut policy = directory.policy();
        if changes
            .iter()
            .any(|change| catalog.starts_denying_unknown_names(&users, change))
        {
            policy = policy.max(ClusterPolicy::KnownNames);
        }

        directory.permissions_for(caller, &users).is_cluster_admin()
            && apply_all(&catalog, &users, changes).is_ok_and(|after| {
                !directory
                    .permissions_under(caller, &after, policy)
                    .is_cluster_admin()
            })
    }

    async fn change_users(
        &self,
        change: UsersRequest,
        ctx: UserChangeCtx,
    ) -> RpcResult<pb::AccessResponse> {
        self.change_users_in_steps(vec![change], ctx).await
    }

    async fn change_users_in_steps(
        &self,
        changes: Vec<UsersRequest>,
        (principal, ctx): UserChangeCtx,
    ) -> RpcResult<pb::AccessResponse> {
        let changes = self
            .prevent_lockout(changes, principal.as_ref())
            .map_err(to_status)?;

        let mut last = pb::AccessResponse {
            revision: self.users().revision,
            ..pb::AccessResponse::default()
        };
        for (step, change) in changes.into_iter().enumerate() {
            last = match self.apply_user_change(change, ctx).await {
                Ok(response) => response,
                Err(error) if step == 0 => return Err(to_status(error)),
                Err(error) => return Err(to_status(error.after_possible_effect())),
            };
        }
        Ok(Response::new(last))
    }

    /// Applies a change to users or roles, and returns once every reachable node enforces it. Does
    /// not check whether the caller would lose their own permission to manage users.
    pub(super) async fn apply_user_change(
        &self,
        change: UsersRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::AccessResponse, ApiError> {
        let started = Instant::now();
        let user = convert::target_user(&change).map(str::to_owned);
        let revision = self
            .send_user_change(&change, (authorized, timeout))
            .await?;

        let remaining = timeout.saturating_sub(started.elapsed() + RESPONSE_MARGIN);
        let behind = self
            .calls
            .links
            .nodes_with_stale_users(revision, remaining)
            .await;
        let users = self.users();
        let user = user.and_then(|user| users.users.get(&user));
        Ok(pb::AccessResponse {
            revision,
            behind,
            life: user.map_or(0, |user| user.revocation_number),
        })
    }

    /// Sends a change to users or roles to the control group, and returns a revision that includes
    /// it. Retries until the timeout expires, because the group's leader may just have been lost.
    async fn send_user_change(
        &self,
        change: &UsersRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<u64, ApiError> {
        let deadline = tokio::time::Instant::now() + timeout;
        let (catalog, before) = (self.calls.cluster.catalog(), self.users());
        let request = CoreRequest::Control(ControlRequest::Users(Box::new(change.clone())));
        let ctx = (authorized, timeout);
        let failed =
            match catalog_change::send(&self.calls, &request, Resend::UntilDecided, ctx).await {
                Ok(CoreResponse::UsersChanged(revision)) => return Ok(revision),
                Ok(_) => return Err(ApiError::unexpected_response()),
                Err(failed) => failed,
            };
        if !failed.may_have_effect()
            || !is_caused_by_itself(&catalog, &before, change, &failed.last)
        {
            return Err(failed.into_error());
        }

        // The rejection has no revision, so take this node's once it has applied the deletion.
        let mut rules = self.calls.cluster.watch_access_rules();
        let is_applied =
            |rules: &AccessRules| is_rejected_with(&catalog, &rules.users, change, &failed.last);
        let applied = tokio::time::timeout_at(deadline, rules.wait_for(is_applied)).await;
        match applied {
            Ok(Ok(rules)) => Ok(rules.users.revision),
            Ok(Err(_)) | Err(_) => Err(failed.into_error()),
        }
    }

    /// Returns the revocation number of `user` as of now. This node's copy may lack an earlier
    /// revocation, and revoking that number again would leave the newest certificates valid.
    async fn current_revocation_number(
        &self,
        user: &str,
        (authorized, timeout): AdminCtx,
    ) -> Result<u32, ApiError> {
        let deadline = tokio::time::Instant::now() + timeout;
        let no_change = UsersRequest::UserRoles {
            user: user.to_owned(),
            add: BTreeSet::new(),
            remove: BTreeSet::new(),
        };
        let revision = self
            .send_user_change(&no_change, (authorized, timeout))
            .await?;

        let mut rules = self.calls.cluster.watch_access_rules();
        let current = rules.wait_for(|rules| rules.users.revision >= revision);
        let Ok(Ok(rules)) = tokio::time::timeout_at(deadline, current).await else {
            return Err(ApiError::from_core(Error::NoQuorum));
        };
        let user = rules.users.users.get(user);
        Ok(user.map_or(0, |user| user.revocation_number))
    }

    /// Fails if this node gives all permissions to a caller who sends no password.
    fn check_password_protects(&self) -> Result<(), ApiError> {
        let anonymous = self
            .user_directory
            .permissions_for(&Caller::Anonymous, &self.users());
        if self.tls.mode == TlsMode::Required || anonymous.is_denied() {
            return Ok(());
        }
        Err(ApiError::invalid(
            "INVALID_ARGUMENT",
            "a password would protect nothing, because callers without TLS have all permissions; require TLS first, or add \
             --allow-anonymous and then set grants = \"required\" on every node",
        ))
    }

    /// Sets or clears a user's password. The password is hashed on this node, and only the hash is
    /// sent on.
    async fn set_password(
        &self,
        request: Request<pb::UserPasswordRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        require_private_channel(&request)?;
        let pb::UserPasswordRequest {
            user,
            password,
            allow_anonymous,
        } = request.into_inner();
        if !password.is_empty() && !allow_anonymous {
            self.check_password_protects().map_err(to_status)?;
        }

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
        let catalog = self.calls.cluster.catalog();
        Ok(Response::new(convert::whoami(principal, &catalog)))
    }

    async fn check(&self, request: Request<pb::CheckRequest>) -> RpcResult<pb::CheckResponse> {
        authorize_operator(&request)?;
        let catalog = self.calls.cluster.catalog();
        let request = request.into_inner();
        let scope = request.on.clone().unwrap_or_default();

        convert::check_access(&self.user_directory, &catalog, request)
            .map(Response::new)
            .map_err(|error| to_status(lookup_error(&self.calls, &scope.keyspace, error)))
    }

    async fn list(&self, request: Request<pb::UserListRequest>) -> RpcResult<pb::UserListResponse> {
        authorize_operator(&request)?;
        let catalog = self.calls.cluster.catalog();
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

        let started = Instant::now();
        let (principal, (authorized, timeout)) = ctx;
        let current = self.current_revocation_number(&user, (authorized, timeout));
        let change = UsersRequest::RevokeCertificates {
            revocation_number: current.await.map_err(to_status)?,
            user,
        };

        let remaining = timeout.saturating_sub(started.elapsed());
        self.change_users(change, (principal, (authorized, remaining)))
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
        let catalog = self.calls.cluster.catalog();
        Ok(Response::new(convert::export(&self.users(), &catalog)))
    }

    async fn import(
        &self,
        request: Request<pb::UserImportRequest>,
    ) -> RpcResult<pb::AccessResponse> {
        let ctx = authorize_change(&request)?;
        require_private_channel(&request)?;
        let pb::UserImportRequest {
            user,
            allow_anonymous,
        } = request.into_inner();
        let exported = user.unwrap_or_default();
        if !exported.password_hash.is_empty() && !allow_anonymous {
            self.check_password_protects().map_err(to_status)?;
        }

        let existing = self.users().users.get(&exported.name).cloned();
        let changes =
            user_import::import_requests(existing.as_ref(), exported).map_err(to_status)?;
        self.change_users_in_steps(changes, ctx).await
    }
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::grant_policy::GrantPolicy;
    use meridian_tls::{Identity, Role};

    use super::*;
    use crate::access::UserDirectory;
    use crate::cluster::access_rules::ClusterPolicy;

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
            rules: tokio::sync::watch::channel(AccessRules {
                users: Arc::new(users),
                policy: ClusterPolicy::PerNode,
            })
            .1,
            setting: GrantPolicy::ByCertificate,
            denials: Arc::default(),
        };
        let alice = Identity::new("demo", Role::Operator, "alice").unwrap();
        let alice = Caller::Certificate(Arc::new(alice.with_revocation_number(1)));
        directory.permissions_for(&alice, &after).is_cluster_admin()
    }

    #[test]
    fn retried_deletion_succeeds_only_if_there_was_something_to_delete() {
        let catalog = Catalog::default();
        let create = UsersRequest::RoleCreate {
            role: "shop".to_owned(),
        };
        let before = catalog.users_after(&Users::default(), create).unwrap();
        let succeeds = |role: &str| {
            let role = role.to_owned();
            let delete = UsersRequest::RoleDelete { role };
            let rejection = catalog.users_after(&Users::default(), delete.clone());
            is_caused_by_itself(&catalog, &before, &delete, &rejection.unwrap_err())
        };

        assert!(succeeds("shop"));
        assert!(!succeeds("misspelled") && !succeeds("reader"));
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
