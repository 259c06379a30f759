//! Permissions, and the only place where requests are checked against them.
//!
//! Invariants:
//! * a request can be submitted for execution only with an [`Authorized`] token, which only this
//!   module can create;
//! * a key range is allowed completely or denied, because a client would mistake a partial result
//!   for a complete one.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use meridian_core::catalog::users::{GrantScope, Permission, Users, built_in_grants};
use meridian_core::catalog::{Catalog, Keyspace};
use serde::{Deserialize, Serialize};

use super::denials::DenialRecorder;
use super::principal::UserDirectory;
use super::proxy_route::ProxyRoute;
use crate::api_error::ApiError;

/// Proof that the caller has the permissions that a request needs.
#[derive(Clone, Copy, Debug)]
pub struct Authorized(());

impl Authorized {
    /// Authorizes a request that the node makes on its own behalf: measurements, health checks, and
    /// cleanup of work that it started.
    pub(crate) const fn internal() -> Self {
        Self(())
    }
}

/// The resource that a request accesses.
#[derive(Clone, Copy, Debug)]
pub enum ProtectedResource<'a> {
    /// The entire cluster.
    Cluster,
    /// An entire keyspace.
    Keyspace(&'a Keyspace),
    /// A single key, or the name of a lease.
    Key(&'a Keyspace, &'a [u8]),
    /// A key range, given by its inclusive start and its optional exclusive end.
    Range(&'a Keyspace, (&'a [u8], Option<&'a [u8]>)),
    /// At least some keys of a keyspace. The keys that are then read must be authorized separately.
    AnyKey(&'a Keyspace),
}

impl ProtectedResource<'_> {
    const fn keyspace(&self) -> Option<&Keyspace> {
        match self {
            Self::Cluster => None,
            Self::Keyspace(keyspace)
            | Self::Key(keyspace, _)
            | Self::Range(keyspace, _)
            | Self::AnyKey(keyspace) => Some(keyspace),
        }
    }

    fn is_covered_by(&self, scope: &GrantScope) -> bool {
        let own_lineage = self.keyspace().map(|keyspace| keyspace.lineage);
        match (scope, self) {
            (GrantScope::Everything, _) => true,
            (GrantScope::Keyspace(lineage), _) => own_lineage == Some(*lineage),
            (GrantScope::Prefix(lineage, _), _) if own_lineage != Some(*lineage) => false,
            (GrantScope::Prefix(_, prefix), Self::Key(_, key)) => key.starts_with(prefix),
            (GrantScope::Prefix(_, prefix), Self::Range(_, (from, to))) => {
                // If the prefix consists only of 0xff bytes, every later key has the prefix too.
                let is_last = prefix.iter().all(|byte| *byte == u8::MAX);
                let prefix_end = meridian_storage::prefix_end(prefix);
                let within = is_last || to.is_some_and(|to| to <= &prefix_end[..]);
                from.starts_with(prefix) && within
            }
            (GrantScope::Prefix(..), Self::AnyKey(_)) => true,
            (GrantScope::Prefix(..), Self::Cluster | Self::Keyspace(_)) => false,
        }
    }
}

/// A set of permissions on the whole cluster, one keyspace or one key prefix, with the role that
/// grants them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolePermissions {
    /// The name of the role. Empty if the permissions come from the certificate, or if
    /// authentication is not required.
    pub(crate) role: String,
    pub(crate) scope: GrantScope,
    pub permissions: BTreeSet<Permission>,
}

/// All permissions of one caller.
#[derive(Clone, Debug, Default)]
pub struct Permissions {
    /// The caller's description in error messages and in the audit log.
    pub(super) caller: String,
    pub(super) grants: Vec<RolePermissions>,
    /// The caller's roles, including those that grant nothing.
    pub(super) roles: BTreeSet<String>,
    /// Why the caller is denied all access, such as a revoked certificate or a changed password.
    /// `None` if its identity is accepted, even if it has no role.
    pub(super) denial_reason: Option<String>,
    /// Whether the permissions come from the certificate alone, because its name is not a
    /// registered user. If so, RPC methods are authorized by the kind of certificate (node, user or
    /// operator) instead of by granted permissions.
    pub(crate) from_certificate: bool,
    /// Whether the caller has a monitor certificate, which no role can give access to keys.
    pub(super) is_monitor: bool,
    /// Set while the node has not joined its cluster, and so cannot authorize anyone. These are the
    /// permissions that follow from the node's own configuration. They apply only to requests for
    /// the state of the node itself.
    pub(super) provisional: Option<Box<Permissions>>,
    pub(super) denials: Option<Arc<DenialRecorder>>,
    /// Set if another node has proxied the caller's request.
    pub(super) route: Option<ProxyRoute>,
}

impl Permissions {
    /// Returns an empty set of permissions. It is a placeholder for code that only encodes
    /// responses, and therefore authorizes nothing.
    pub(crate) fn none() -> &'static Self {
        static NONE: LazyLock<Permissions> = LazyLock::new(Permissions::default);
        &NONE
    }

    /// Returns full permissions, for data that the node maintains on behalf of its clients, and for
    /// tests of code that runs after authorization.
    pub fn all() -> &'static Self {
        static ALL: LazyLock<Permissions> = LazyLock::new(|| Permissions {
            grants: vec![RolePermissions::cluster_wide(Permission::ALL)],
            ..Permissions::default()
        });
        &ALL
    }

    /// Encodes the permissions on keys, for a node that runs a request on the caller's behalf.
    pub fn encode(&self) -> postcard::Result<Vec<u8>> {
        postcard::to_stdvec(&(&self.caller, &self.grants, &self.roles, &self.denial_reason))
    }

    /// Decodes the result of [`Self::encode`]. Denials are recorded in `directory`.
    pub fn decode(bytes: &[u8], directory: &UserDirectory) -> postcard::Result<Self> {
        let (caller, grants, roles, denial_reason) = postcard::from_bytes(bytes)?;
        Ok(Self {
            caller,
            grants,
            roles,
            denial_reason,
            denials: Some(Arc::clone(&directory.denials)),
            ..Self::default()
        })
    }

    /// Collects the permissions that `roles` grant.
    pub(super) fn from_roles(
        caller: String,
        roles: &BTreeSet<String>,
        users: &Users,
        denials: &Arc<DenialRecorder>,
    ) -> Self {
        let role_grants = |role: &String| {
            let grants = users.grants_of(role).unwrap_or_default().into_iter();
            let role = role.clone();
            grants.map(move |(scope, permissions)| RolePermissions {
                role: role.clone(),
                scope,
                permissions,
            })
        };
        Self {
            caller,
            grants: roles.iter().flat_map(role_grants).collect(),
            roles: roles.clone(),
            denials: Some(Arc::clone(denials)),
            ..Self::default()
        }
    }

    /// Removes every permission except `metrics`.
    pub(super) fn limited_to_metrics(mut self) -> Self {
        self.grants.retain_mut(|grant| {
            grant
                .permissions
                .retain(|permission| *permission == Permission::Metrics);
            !grant.permissions.is_empty()
        });
        self.is_monitor = true;
        self
    }

    /// Returns the permissions for the node's own status and metrics, which an operator also needs
    /// from a node that cannot join.
    pub(crate) fn for_node_state(&self) -> &Self {
        self.provisional.as_deref().unwrap_or(self)
    }

    /// Returns whether all access is denied because the caller's identity is not accepted.
    pub const fn is_denied(&self) -> bool {
        self.denial_reason.is_some()
    }

    /// Returns the first grant that gives `permission` on `resource`, if there is one.
    pub fn find_grant(
        &self,
        permission: Permission,
        resource: ProtectedResource<'_>,
    ) -> Option<&RolePermissions> {
        let mut grant = self.grants.iter();
        grant.find(|grant| {
            grant.permissions.contains(&permission) && resource.is_covered_by(&grant.scope)
        })
    }

    /// Returns all of the caller's grants.
    pub fn grants(&self) -> &[RolePermissions] {
        &self.grants
    }

    /// Returns why the caller is denied all access, such as a revoked certificate or a changed
    /// password. Returns `None` if its identity is accepted, even if it has no role.
    pub(crate) fn denial_reason(&self) -> Option<&str> {
        self.denial_reason.as_deref()
    }

    /// Returns these permissions without the logging and counting of denials, for dry-run checks
    /// that reject no real request.
    pub(crate) fn without_audit(self) -> Self {
        Self {
            denials: None,
            ..self
        }
    }

    /// Checks that the caller has at least one permission.
    pub(crate) fn require_any(&self) -> Result<(), ApiError> {
        if !self.grants.is_empty() {
            return Ok(());
        }
        if self.provisional.is_some() {
            return Err(ApiError::access_rules_unknown());
        }
        let message = self.denial_reason.clone().unwrap_or_else(|| {
            let (caller, name) = (&self.caller, self.caller_name());
            if self.is_monitor {
                return format!(
                    "{caller} has no role with the metrics permission; to assign one: kv user roles {name} --add monitor"
                );
            }
            if self.roles.is_empty() {
                return format!(
                    "{caller} has no role; to assign one: kv user roles {name} --add ROLE"
                );
            }
            let roles = self.roles.iter().map(String::as_str);
            let (roles, role) = (roles.collect::<Vec<_>>().join(", "), self.suggested_role());
            format!(
                "the roles of {caller} ({roles}) have no permissions; to grant one: kv role grant {role} PERMISSION -k KEYSPACE"
            )
        });
        Err(self.deny(None, None, message))
    }

    /// Checks that the caller has `permission` on `resource`. A denial is recorded, and its message
    /// explains how to grant the permission.
    pub fn authorize(
        &self,
        permission: Permission,
        resource: ProtectedResource<'_>,
    ) -> Result<Authorized, ApiError> {
        if self.find_grant(permission, resource).is_some() {
            // Administration moves no keys.
            let accessed = resource
                .keyspace()
                .filter(|_| permission != Permission::Admin);
            accessed.map_or(Ok(()), |keyspace| self.check_route(keyspace))?;
            return Ok(Authorized(()));
        }
        if self.denial_reason.is_some() || self.roles.is_empty() {
            self.require_any()?;
        }
        let keyspace = resource.keyspace();
        if self.is_monitor {
            self.require_any()?;
            let (caller, access) = (&self.caller, describe_access(permission, resource));
            let message =
                format!("{caller} may not {access}: a monitor certificate can only read metrics");
            return Err(self.deny(Some(permission), keyspace, message));
        }

        let (caller, access) = (&self.caller, describe_access(permission, resource));
        let advice = self.narrowest_grant(permission, resource);
        let mut message = format!("{caller} may not {access}; {advice}");
        let prefixes = self.allowed_prefixes(permission, resource);
        if !prefixes.is_empty() {
            message = format!(
                "{message}. Access is currently limited to these key prefixes: --prefix {}",
                prefixes.join(", --prefix ")
            );
        }
        Err(self.deny(Some(permission), keyspace, message))
    }

    /// Fails if the keys and values of `keyspace` would pass through a zone that it excludes. [`Self::authorize`]
    /// includes this check, except for administration.
    pub(crate) fn check_route(&self, keyspace: &Keyspace) -> Result<(), ApiError> {
        self.route
            .as_ref()
            .map_or(Ok(()), |route| route.check(keyspace))
    }

    /// Returns whether the caller may administer the entire cluster, including its users and roles.
    pub(crate) fn is_cluster_admin(&self) -> bool {
        self.find_grant(Permission::Admin, ProtectedResource::Cluster)
            .is_some()
    }

    /// Checks every pair of permission and resource that one request needs.
    pub(crate) fn authorize_all<'a>(
        &self,
        accesses: impl IntoIterator<Item = (Permission, ProtectedResource<'a>)>,
    ) -> Result<Authorized, ApiError> {
        for (permission, resource) in accesses {
            self.authorize(permission, resource)?;
        }
        Ok(Authorized(()))
    }

    /// Checks a permission on the keyspace `name`, or on the entire cluster if `name` is empty.
    ///
    /// A cluster-wide grant is sufficient even if the keyspace is not in `catalog`, because this
    /// node may not have learned of a newly created keyspace yet.
    pub fn authorize_keyspace(
        &self,
        catalog: &Catalog,
        permission: Permission,
        name: &str,
    ) -> Result<Authorized, ApiError> {
        if name.is_empty() {
            return self.authorize(permission, ProtectedResource::Cluster);
        }
        match catalog.keyspace_named(name) {
            Some(keyspace) => self.authorize(permission, ProtectedResource::Keyspace(keyspace)),
            None if self
                .find_grant(permission, ProtectedResource::Cluster)
                .is_some() =>
            {
                Ok(Authorized(()))
            }
            None => Err(ApiError::keyspace_not_found(name)),
        }
    }

    /// Returns the key prefixes in the keyspace of `resource` on which the caller has `permission`,
    /// quoted for an error message.
    fn allowed_prefixes(
        &self,
        permission: Permission,
        resource: ProtectedResource<'_>,
    ) -> Vec<String> {
        let lineage = resource.keyspace().map(|keyspace| keyspace.lineage);
        let grant = self.grants.iter();
        let grant = grant.filter(|grant| {
            grant.permissions.contains(&permission) && grant.scope.lineage() == lineage
        });
        let quoted = grant.filter_map(|grant| match &grant.scope {
            GrantScope::Prefix(_, prefix) => Some(format!("\"{}\"", prefix.escape_ascii())),
            GrantScope::Everything | GrantScope::Keyspace(_) => None,
        });
        quoted.collect()
    }

    fn deny(
        &self,
        permission: Option<Permission>,
        keyspace: Option<&Keyspace>,
        message: String,
    ) -> ApiError {
        let keyspace = keyspace.map_or("", |keyspace| &keyspace.name);
        let permission = permission.map_or("", Permission::name);
        if let Some(denials) = &self.denials {
            denials.record_denial(&self.caller, permission, keyspace);
        }
        let error = ApiError::permission_denied(message);
        let metadata = [("right", permission), ("keyspace", keyspace)];
        let metadata = metadata.into_iter().filter(|(_, value)| !value.is_empty());
        metadata.fold(error, |error, (name, value)| error.with(name, value))
    }

    /// Advises how to allow a denied access and little else. Wide permissions go to the user alone, because
    /// others may share the user's role.
    fn narrowest_grant(&self, permission: Permission, resource: ProtectedResource<'_>) -> String {
        let (user, role) = (self.caller_name(), self.suggested_role());
        let assign = |role: &str| format!("kv user roles {user} --add {role}");

        let Some(Keyspace { name, .. }) = resource.keyspace() else {
            return match permission {
                Permission::Metrics => format!("to allow it: {}", assign("monitor")),
                Permission::Admin => format!(
                    "ask an administrator to do it, or give only this user full control: {}",
                    assign("operator")
                ),
                Permission::Read | Permission::Write => format!(
                    "select one keyspace with -k, and if necessary: kv role grant {role} {permission} -k KEYSPACE"
                ),
            };
        };
        if permission == Permission::Admin {
            return format!(
                "ask an administrator to do it, or allow it to this user alone through a new role: kv role create ROLE && \
                 kv role grant ROLE admin -k {name} && {}",
                assign("ROLE")
            );
        }

        let needs_all_keys = matches!(
            resource,
            ProtectedResource::Keyspace(_) | ProtectedResource::Range(_, ([], _) | (_, None))
        );
        let prefix = if needs_all_keys {
            ""
        } else {
            " --prefix PREFIX"
        };
        format!(
            "to allow it for all users of the role: kv role grant {role} {permission} -k {name}{prefix}"
        )
    }

    /// Returns the role to name in a suggested `kv role grant` command. This is the caller's custom
    /// role if there is exactly one, and a placeholder otherwise. Built-in roles cannot be changed.
    fn suggested_role(&self) -> &str {
        let mut custom = self
            .roles
            .iter()
            .filter(|role| built_in_grants(role).is_none());
        match (custom.next(), custom.next()) {
            (Some(role), None) => role,
            (Some(_), Some(_)) | (None, _) => "ROLE",
        }
    }

    /// Returns the caller's bare name, such as `alice` for the caller described as `user alice`.
    fn caller_name(&self) -> &str {
        self.caller.rsplit(' ').next().unwrap_or_default()
    }
}

impl RolePermissions {
    pub(super) fn cluster_wide(permissions: impl IntoIterator<Item = Permission>) -> Self {
        Self {
            role: String::new(),
            scope: GrantScope::Everything,
            permissions: permissions.into_iter().collect(),
        }
    }
}

/// Describes a denied access for an error message. Keys are omitted, because they may be secret and
/// messages may be stored.
fn describe_access(permission: Permission, resource: ProtectedResource<'_>) -> String {
    let verb = match permission {
        Permission::Read => "read",
        Permission::Write => "write",
        Permission::Admin => "administer",
        Permission::Metrics => "read the metrics of",
    };
    let resource = match resource {
        ProtectedResource::Cluster => "the whole cluster".to_owned(),
        ProtectedResource::Keyspace(keyspace) => format!("all of keyspace {}", keyspace.name),
        ProtectedResource::Key(keyspace, _) => format!("this key in keyspace {}", keyspace.name),
        ProtectedResource::Range(keyspace, _) => {
            format!("this entire range in keyspace {}", keyspace.name)
        }
        ProtectedResource::AnyKey(keyspace) => format!("any key in keyspace {}", keyspace.name),
    };
    format!("{verb} {resource}")
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::Policy;
    use meridian_core::ids::KeyspaceId;

    use super::*;

    const ORDERS: KeyspaceId = KeyspaceId(2);

    fn keyspace(id: u32, name: &str) -> Keyspace {
        Keyspace::new(KeyspaceId(id), name, 1, Policy::default())
    }

    fn with_grant(scope: GrantScope, permissions: &[Permission]) -> Permissions {
        Permissions {
            caller: "alice".to_owned(),
            grants: vec![RolePermissions {
                role: "shop".to_owned(),
                scope,
                permissions: permissions.iter().copied().collect(),
            }],
            ..Permissions::default()
        }
    }

    fn denial_message(
        permissions: &Permissions,
        permission: Permission,
        resource: ProtectedResource<'_>,
    ) -> String {
        let error = permissions.authorize(permission, resource).unwrap_err();
        assert_eq!(error.reason(), "PERMISSION_DENIED");
        error.to_status().message().to_owned()
    }

    #[test]
    fn range_beyond_the_granted_prefix_is_denied_and_the_error_lists_the_prefix() {
        let orders = keyspace(2, "orders");
        let permissions = with_grant(
            GrantScope::Prefix(ORDERS, "eu/".into()),
            &[Permission::Read],
        );
        let range = |from: &'static str, to: Option<&'static str>| {
            ProtectedResource::Range(&orders, (from.as_bytes(), to.map(str::as_bytes)))
        };
        for within in [range("eu/", Some("eu0")), range("eu/a", Some("eu/b"))] {
            assert!(
                permissions.authorize(Permission::Read, within).is_ok(),
                "{within:?}"
            );
        }
        let beyond = [
            range("", None),
            range("eu/", None),
            range("eu/", Some("eu1")),
            range("eu", Some("eu0")),
            ProtectedResource::Keyspace(&orders),
            ProtectedResource::Cluster,
        ];
        for resource in beyond {
            assert!(
                permissions.authorize(Permission::Read, resource).is_err(),
                "{resource:?}"
            );
        }
        let text = denial_message(&permissions, Permission::Read, range("", None));
        assert!(text.contains("kv role grant ROLE read -k orders"), "{text}");
        assert!(text.ends_with("--prefix \"eu/\""), "{text}");
    }

    #[test]
    fn grant_covers_only_its_own_keyspace_and_permission() {
        let (orders, other) = (keyspace(2, "orders"), keyspace(3, "other"));
        let permissions = with_grant(GrantScope::Keyspace(ORDERS), &[Permission::Read]);
        assert!(
            permissions
                .authorize(Permission::Read, ProtectedResource::Key(&orders, b"k"))
                .is_ok()
        );
        for (permission, keyspace) in [(Permission::Write, &orders), (Permission::Read, &other)] {
            let text = denial_message(
                &permissions,
                permission,
                ProtectedResource::Key(keyspace, b"secret"),
            );
            assert!(!text.contains("secret"), "{text}");
        }
        // A keyspace that was recreated under the same name is not covered by the grant.
        let recreated = keyspace(4, "orders");
        assert!(
            permissions
                .authorize(Permission::Read, ProtectedResource::Key(&recreated, b"k"))
                .is_err()
        );
    }

    #[test]
    fn denial_names_the_role_that_is_missing_the_grant() {
        let orders = keyspace(2, "orders");
        let app = |roles: &[&str]| Permissions {
            caller: "user app".to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            ..Permissions::default()
        };
        let text = denial_message(
            &app(&["shop"]),
            Permission::Read,
            ProtectedResource::Keyspace(&orders),
        );
        assert!(text.contains("kv role grant shop read -k orders"), "{text}");
        let text = denial_message(
            &app(&["shop", "till"]),
            Permission::Read,
            ProtectedResource::Cluster,
        );
        assert!(
            text.contains("kv role grant ROLE read -k KEYSPACE"),
            "{text}"
        );
        let text = app(&["shop"]).require_any().unwrap_err();
        let text = text.to_status().message().to_owned();
        assert!(text.contains("(shop) have no permissions"), "{text}");
    }

    #[test]
    fn denial_suggests_the_narrowest_grant() {
        let orders = keyspace(2, "orders");
        let app = Permissions {
            caller: "user app".to_owned(),
            roles: ["shop".to_owned()].into(),
            ..Permissions::default()
        };

        for (permission, resource, advice) in [
            (
                Permission::Write,
                ProtectedResource::Key(&orders, b"k"),
                "shop write -k orders --prefix PREFIX",
            ),
            (
                Permission::Read,
                ProtectedResource::Range(&orders, (b"", None)),
                "shop read -k orders",
            ),
            (
                Permission::Admin,
                ProtectedResource::Keyspace(&orders),
                "ROLE admin -k orders && kv user roles app --add ROLE",
            ),
            (
                Permission::Admin,
                ProtectedResource::Cluster,
                "kv user roles app --add operator",
            ),
            (
                Permission::Metrics,
                ProtectedResource::Cluster,
                "kv user roles app --add monitor",
            ),
        ] {
            let text = denial_message(&app, permission, resource);
            assert!(text.ends_with(advice) && !text.contains("--all"), "{text}");
        }
    }

    #[test]
    fn denial_for_a_user_without_roles_explains_how_to_add_one() {
        let permissions = Permissions {
            caller: "user alice".to_owned(),
            ..Permissions::default()
        };
        let text = denial_message(&permissions, Permission::Read, ProtectedResource::Cluster);
        assert!(text.contains("kv user roles alice --add ROLE"), "{text}");
    }
}
