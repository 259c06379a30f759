//! The `Users` service of `admin.v1`, which manages users, roles and permissions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::Error;
use meridian_core::api::request::{Request as CoreRequest, Response as CoreResponse};
use meridian_core::api::users::UsersAsk;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::Users;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::users_server::Users as UsersService;
use tonic::{Request, Response, Status};

use super::AdminService;
use super::admin::{By, by_operator, control};
use super::kept;
use crate::access::{Bearer, Caller};
use crate::connections::Remote;
use crate::convert::{Failure, users as convert};

/// Time reserved from a call's deadline for sending the response after a change is committed.
const ANSWERING: Duration = Duration::from_millis(500);

/// Timeout of one attempt of a change, after which the request is sent again.
const TRY: Duration = Duration::from_secs(2);

/// Delay between two attempts of a change.
const PAUSE: Duration = Duration::from_millis(100);

type Told<T> = Result<Response<T>, Status>;

/// The principal that requests a change, and the context of the authorized call.
type Asked = (Option<Bearer>, By);

fn asked<T>(request: &Request<T>) -> Result<Asked, Status> {
    let bearer = request.extensions().get::<Bearer>().cloned();
    Ok((bearer, by_operator(request)?))
}

/// Rejects a call that carries passwords or password hashes if it could be eavesdropped on, that
/// is, if it is neither encrypted nor from a loopback address.
fn unheard<T>(request: &Request<T>) -> Result<(), Status> {
    let remote = request.extensions().get::<Remote>();
    let is_heard = remote.is_none_or(|remote| {
        let by_plain_text = matches!(remote.caller, Caller::Anyone | Caller::PlainText);
        by_plain_text && !remote.address.ip().to_canonical().is_loopback()
    });
    if is_heard {
        return Err(status(Failure::password_by_plain_text()));
    }
    Ok(())
}

fn status(failure: Failure) -> Status {
    failure.to_status()
}

/// Returns the users and roles that result from applying all `changes` in order.
fn after_all(catalog: &Catalog, users: &Users, asks: &[UsersAsk]) -> Result<Users, Error> {
    let mut asks = asks.iter().cloned();
    asks.try_fold(users.clone(), |users, ask| catalog.users_after(&users, ask))
}

/// Returns the error message for the user `name`, whose change would remove their own permission to
/// manage users.
fn lost(name: &str, asks: &[UsersAsk]) -> String {
    let or_stay = match asks {
        [UsersAsk::UserCreate { roles, .. }, ..] if !roles.contains("operator") => {
            format!(
                ", or create the user with the operator role: kv user create {name} --role operator"
            )
        }
        _ => String::new(),
    };
    let whose = asks.iter().find_map(convert::user_of);
    let whose = whose.map_or_else(String::new, |user| format!(" to user {user}"));
    format!(
        "the change{whose} was rejected because it would remove your own permission to manage users and nodes. Ask another operator \
         to make the change{or_stay}"
    )
}

impl AdminService {
    fn users(&self) -> Arc<Users> {
        Arc::clone(&self.people.users.borrow())
    }

    /// Rejects `changes` if they would remove the caller's own permission to manage users, because
    /// the caller may be the last user who has it. Only the combined result of all changes is
    /// checked.
    fn check_stays(&self, asks: &[UsersAsk], bearer: Option<&Bearer>) -> Result<(), Failure> {
        let Some(bearer) = bearer else {
            return Ok(());
        };
        let users = self.users();
        let may = |users: &Users| {
            self.people
                .rights_of(bearer.caller(), users)
                .may_change_all()
        };
        let after = after_all(&self.calls.shared.catalog(), &users, asks);
        // An invalid change passes this check. It is rejected later, where it is validated, with
        // the specific reason.
        let is_lost = after.is_ok_and(|after| may(&users) && !may(&after));
        if !is_lost {
            return Ok(());
        }
        let name = bearer.caller().name().unwrap_or("USER");
        Err(Failure::invalid("INVALID_ARGUMENT", lost(name, asks)))
    }

    async fn change_users(&self, ask: UsersAsk, (bearer, by): Asked) -> Told<pb::AccessResponse> {
        let asks = std::slice::from_ref(&ask);
        self.check_stays(asks, bearer.as_ref()).map_err(status)?;
        self.change_unjudged(ask, by).await
    }

    /// Applies a change without the lockout check, and returns once every reachable node enforces
    /// it.
    async fn change_unjudged(
        &self,
        ask: UsersAsk,
        (verdict, timeout): By,
    ) -> Told<pb::AccessResponse> {
        let begun = Instant::now();
        let user = convert::user_of(&ask).map(str::to_owned);
        let answer = self.ask_for_users(&ask, (verdict, timeout)).await;
        let answer = answer.map_err(|error| status(Failure::from_core(error)))?;
        let CoreResponse::UsersChanged(revision) = answer else {
            return Err(status(Failure::unexpected_answer()));
        };
        let left = timeout.saturating_sub(begun.elapsed() + ANSWERING);
        let behind = self.calls.links.users_behind(revision, left).await;
        let users = self.users();
        let user = user.and_then(|user| users.users.get(&user));
        Ok(Response::new(pb::AccessResponse {
            revision,
            behind,
            life: user.map_or(0, |user| user.life),
        }))
    }

    /// Sends a change to the control group, and retries until it gets a result or the timeout
    /// expires, because the group's leader may just have been lost. Retrying is safe because the
    /// request is idempotent.
    async fn ask_for_users(
        &self,
        ask: &UsersAsk,
        (verdict, timeout): By,
    ) -> Result<CoreResponse, Error> {
        let until = Instant::now() + timeout;
        let mut asked_before = false;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let request = CoreRequest::Users(Box::new(ask.clone()));
            let asked = self.calls.ask_one(control(request, verdict), left.min(TRY));
            match asked.await {
                Err(Error::DeadlineExceeded { .. } | Error::NotLeader { .. } | Error::NoQuorum)
                    if left > TRY =>
                {
                    asked_before = true;
                    tokio::time::sleep(PAUSE).await;
                }
                Err(Error::InvalidArgument { .. }) if asked_before && self.is_gone(ask) => {
                    return Ok(CoreResponse::UsersChanged(self.users().revision));
                }
                answer => return answer,
            }
        }
    }

    /// Returns whether the user or role that `change` deletes is already deleted. On a retry, this
    /// means that an earlier attempt succeeded and its response was lost.
    fn is_gone(&self, ask: &UsersAsk) -> bool {
        let users = self.users();
        if let UsersAsk::RoleDelete { role } = ask {
            return !users.roles.contains_key(role);
        }
        let deleted = |user| users.users.get(user).is_some_and(|user| user.deleted);
        matches!(ask, UsersAsk::UserDelete { user } if deleted(user))
    }

    /// Sets or clears a user's password. The password is hashed on this node, and only the hash is
    /// sent on.
    async fn password(
        &self,
        request: Request<pb::UserPasswordRequest>,
    ) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        unheard(&request)?;
        let pb::UserPasswordRequest { user, password } = request.into_inner();
        let hash = if password.is_empty() {
            None
        } else {
            Some(self.passwords.hash(password).await.map_err(status)?)
        };
        self.change_users(UsersAsk::Password { user, hash }, by)
            .await
    }
}

#[tonic::async_trait]
impl UsersService for AdminService {
    async fn whoami(&self, request: Request<pb::WhoamiRequest>) -> Told<pb::WhoamiResponse> {
        let bearer = request.extensions().get::<Bearer>();
        let bearer = bearer.ok_or_else(|| status(Failure::login_failed()))?;
        let catalog = self.calls.shared.catalog();
        Ok(Response::new(convert::whoami(bearer, &catalog)))
    }

    async fn check(&self, request: Request<pb::CheckRequest>) -> Told<pb::CheckResponse> {
        by_operator(&request)?;
        let catalog = self.calls.shared.catalog();
        let checked = convert::check(&self.people, &catalog, request.into_inner());
        checked.map(Response::new).map_err(status)
    }

    async fn list(&self, request: Request<pb::UserListRequest>) -> Told<pb::UserListResponse> {
        by_operator(&request)?;
        let catalog = self.calls.shared.catalog();
        Ok(Response::new(convert::list(&self.users(), &catalog)))
    }

    async fn role_create(
        &self,
        request: Request<pb::RoleCreateRequest>,
    ) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let role = request.into_inner().role;
        self.change_users(UsersAsk::RoleCreate { role }, by).await
    }

    async fn role_delete(
        &self,
        request: Request<pb::RoleDeleteRequest>,
    ) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let role = request.into_inner().role;
        self.change_users(UsersAsk::RoleDelete { role }, by).await
    }

    async fn role_grant(&self, request: Request<pb::RoleGrantRequest>) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let pb::RoleGrantRequest { role, grant } = request.into_inner();
        let rights = convert::rights_from_wire(role, grant).map_err(status)?;
        self.change_users(UsersAsk::Grant(rights), by).await
    }

    async fn role_revoke(
        &self,
        request: Request<pb::RoleRevokeRequest>,
    ) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let pb::RoleRevokeRequest { role, grant } = request.into_inner();
        let rights = convert::rights_from_wire(role, grant).map_err(status)?;
        self.change_users(UsersAsk::Revoke(rights), by).await
    }

    async fn user_create(
        &self,
        request: Request<pb::UserCreateRequest>,
    ) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let pb::UserCreateRequest { user, roles } = request.into_inner();
        let roles = roles.into_iter().collect();
        self.change_users(UsersAsk::UserCreate { user, roles }, by)
            .await
    }

    async fn user_roles(&self, request: Request<pb::UserRolesRequest>) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let pb::UserRolesRequest { user, add, remove } = request.into_inner();
        let (add, remove) = (add.into_iter().collect(), remove.into_iter().collect());
        self.change_users(UsersAsk::UserRoles { user, add, remove }, by)
            .await
    }

    async fn user_password(
        &self,
        request: Request<pb::UserPasswordRequest>,
    ) -> Told<pb::AccessResponse> {
        self.password(request).await
    }

    async fn user_revoke(
        &self,
        request: Request<pb::UserRevokeRequest>,
    ) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let user = request.into_inner().user;
        let life = self.users().users.get(&user).map_or(0, |user| user.life);
        self.change_users(UsersAsk::EndCertificates { user, life }, by)
            .await
    }

    async fn user_delete(
        &self,
        request: Request<pb::UserDeleteRequest>,
    ) -> Told<pb::AccessResponse> {
        let by = asked(&request)?;
        let user = request.into_inner().user;
        self.change_users(UsersAsk::UserDelete { user }, by).await
    }

    async fn export(
        &self,
        request: Request<pb::UserExportRequest>,
    ) -> Told<pb::UserExportResponse> {
        by_operator(&request)?;
        unheard(&request)?;
        let catalog = self.calls.shared.catalog();
        Ok(Response::new(convert::export(&self.users(), &catalog)))
    }

    async fn import(&self, request: Request<pb::UserImportRequest>) -> Told<pb::AccessResponse> {
        let (bearer, by) = asked(&request)?;
        unheard(&request)?;
        let kept = request.into_inner().user.unwrap_or_default();
        let mut last = pb::AccessResponse {
            revision: self.users().revision,
            ..pb::AccessResponse::default()
        };
        let known = self.users().users.get(&kept.name).cloned();
        let asks = kept::asks(known.as_ref(), kept).map_err(status)?;
        // Check all steps together, because one step may remove a permission that the next one
        // restores.
        self.check_stays(&asks, bearer.as_ref()).map_err(status)?;
        for ask in asks {
            last = self.change_unjudged(ask, by).await?.into_inner();
        }
        Ok(Response::new(last))
    }
}

#[cfg(test)]
mod tests {
    use meridian_tls::{Identity, Role};

    use super::*;
    use crate::access::People;

    fn kept(roles: &[&str]) -> pb::KeptUser {
        pb::KeptUser {
            name: "alice".to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            life: 1,
            ..pb::KeptUser::default()
        }
    }

    /// Returns whether alice, after being imported with `roles`, may manage users with a
    /// certificate that has revocation number 1.
    fn stays(roles: &[&str]) -> bool {
        let users = Users::default();
        let asks = kept::asks(None, kept(roles)).unwrap();
        let after = after_all(&Catalog::default(), &users, &asks).unwrap();
        let people = People {
            users: tokio::sync::watch::channel(Arc::new(users)).1,
            grants_required: false,
            denials: Arc::default(),
        };
        let alice = Identity::new("demo", Role::Operator, "alice").unwrap();
        let alice = Caller::Known(Arc::new(alice.of_life(1)));
        people.rights_of(&alice, &after).may_change_all()
    }

    #[test]
    fn an_import_is_judged_by_what_a_user_is_after_all_of_its_steps() {
        assert!(stays(&["operator"]));
        assert!(!stays(&["reader"]));
    }

    #[test]
    fn who_would_lose_their_right_is_told_to_stay_an_operator_only_where_that_was_not_asked() {
        let asks = |roles| kept::asks(None, kept(roles)).unwrap();
        let said = lost("alice", &asks(&["reader"]));
        assert!(said.contains("to user alice was rejected"), "{said}");
        assert!(said.contains("--role operator"), "{said}");
        let said = lost("alice", &asks(&["operator"]));
        assert!(!said.contains("--role operator"), "{said}");
    }
}
