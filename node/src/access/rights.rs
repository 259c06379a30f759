//! Permissions, and the only place where requests are checked against them.
//!
//! Invariants:
//! * a request reaches a core only with an [`Authorized`] token, which only this module can create;
//! * a key range is allowed completely or denied, because a client would mistake a partial result
//!   for a complete one.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use meridian_core::catalog::users::{On, Right, Users, built_in};
use meridian_core::catalog::{Catalog, Keyspace};

use super::denials::Denials;
use crate::convert::Failure;

/// Proof that the caller has the permissions that a request needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Verdict(());

impl Verdict {
    /// Authorizes a request that the node makes on its own behalf: measurements, health checks, and
    /// cleanup of work that it started.
    pub(crate) const fn of_node() -> Self {
        Self(())
    }
}

/// The resource that a request accesses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum What<'a> {
    /// The entire cluster.
    Everything,
    /// An entire keyspace.
    Keyspace(&'a Keyspace),
    /// A single key, or the name of a lease.
    Key(&'a Keyspace, &'a [u8]),
    /// A key range, given by its inclusive start and its optional exclusive end.
    Range(&'a Keyspace, (&'a [u8], Option<&'a [u8]>)),
    /// At least some keys of a keyspace. The keys that are then read must be authorized separately.
    Part(&'a Keyspace),
}

impl What<'_> {
    const fn keyspace(&self) -> Option<&Keyspace> {
        match self {
            Self::Everything => None,
            Self::Keyspace(keyspace)
            | Self::Key(keyspace, _)
            | Self::Range(keyspace, _)
            | Self::Part(keyspace) => Some(keyspace),
        }
    }

    fn is_on(&self, on: &On) -> bool {
        let own = self.keyspace().map(|keyspace| keyspace.lineage);
        match (on, self) {
            (On::Everything, _) => true,
            (On::Keyspace(lineage), _) => own == Some(*lineage),
            (On::Prefix(lineage, _), _) if own != Some(*lineage) => false,
            (On::Prefix(_, prefix), Self::Key(_, key)) => key.starts_with(prefix),
            (On::Prefix(_, prefix), Self::Range(_, (from, to))) => {
                // If the prefix consists only of 0xff bytes, every later key has the prefix too.
                let is_last = prefix.iter().all(|byte| *byte == u8::MAX);
                let ends = meridian_storage::prefix_end(prefix);
                let within = is_last || to.is_some_and(|to| to <= &ends[..]);
                from.starts_with(prefix) && within
            }
            (On::Prefix(..), Self::Part(_)) => true,
            (On::Prefix(..), Self::Everything | Self::Keyspace(_)) => false,
        }
    }
}

/// A set of permissions on one scope, with the role that grants them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    /// The name of the role. Empty if the permissions come from the certificate, or if
    /// authentication is not required.
    pub(crate) role: String,
    pub(crate) on: On,
    pub(crate) rights: BTreeSet<Right>,
}

/// All permissions of one caller.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rights {
    /// The caller's description in error messages and in the audit log.
    pub(super) who: String,
    pub(super) held: Vec<Held>,
    /// The caller's roles, including those that grant nothing.
    pub(super) roles: BTreeSet<String>,
    /// The reason why all access is denied, if the cause is not a missing role.
    pub(super) refusal: Option<String>,
    /// Whether the permissions come from the certificate alone. If so, `rpc_policy` checks the
    /// certificate's role instead of grants.
    pub(crate) by_certificate: bool,
    pub(super) denials: Option<Arc<Denials>>,
}

impl Rights {
    /// Returns an empty set of permissions, for code that only builds responses.
    pub(crate) fn nothing() -> &'static Self {
        static NOTHING: LazyLock<Rights> = LazyLock::new(Rights::default);
        &NOTHING
    }

    /// Returns full permissions, for data that the node maintains on behalf of its clients, and for
    /// tests of code that runs after authorization.
    pub(crate) fn all() -> &'static Self {
        static ALL: LazyLock<Rights> = LazyLock::new(|| Rights {
            held: vec![Held::on_everything(Right::ALL)],
            ..Rights::default()
        });
        &ALL
    }

    /// Collects the permissions that `roles` grant.
    pub(super) fn of_roles(
        who: String,
        roles: &BTreeSet<String>,
        users: &Users,
        denials: &Arc<Denials>,
    ) -> Self {
        let of_role = |role: &String| {
            let grants = users.grants_of(role).unwrap_or_default().into_iter();
            let role = role.clone();
            grants.map(move |(on, rights)| Held {
                role: role.clone(),
                on,
                rights,
            })
        };
        Self {
            who,
            held: roles.iter().flat_map(of_role).collect(),
            roles: roles.clone(),
            denials: Some(Arc::clone(denials)),
            ..Self::default()
        }
    }

    /// Returns whether all access is denied because the caller's identity is not accepted.
    pub(crate) const fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Returns the first grant that gives `permission` on `resource`, if there is one.
    pub(crate) fn by(&self, right: Right, what: What<'_>) -> Option<&Held> {
        let mut held = self.held.iter();
        held.find(|held| held.rights.contains(&right) && what.is_on(&held.on))
    }

    /// Returns all of the caller's grants.
    pub(crate) fn held(&self) -> &[Held] {
        &self.held
    }

    /// Returns the reason why all access is denied, if the cause is not a missing role.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// Returns these permissions without the logging and counting of denials, for dry-run checks
    /// that reject no real request.
    pub(crate) fn without_note(self) -> Self {
        Self {
            denials: None,
            ..self
        }
    }

    /// Checks that the caller has at least one permission.
    pub(crate) fn any(&self) -> Result<(), Failure> {
        if !self.held.is_empty() {
            return Ok(());
        }
        let why = self.refusal.clone().unwrap_or_else(|| {
            let (who, name) = (&self.who, self.name());
            if self.roles.is_empty() {
                return format!(
                    "{who} has no role; to assign one: kv user roles {name} --add ROLE"
                );
            }
            let roles = self.roles.iter().map(String::as_str);
            let (roles, role) = (roles.collect::<Vec<_>>().join(", "), self.own_role());
            format!(
                "the roles of {who} ({roles}) have no permissions; to grant one: kv role grant {role} PERMISSION -k KEYSPACE"
            )
        });
        Err(self.denied(None, None, why))
    }

    /// Checks that the caller has `permission` on `resource`. A denial is recorded, and its message
    /// explains how to grant the permission.
    pub(crate) fn judge(&self, right: Right, what: What<'_>) -> Result<Verdict, Failure> {
        if self.by(right, what).is_some() {
            return Ok(Verdict(()));
        }
        if self.refusal.is_some() || self.roles.is_empty() {
            self.any()?;
        }
        let keyspace = what.keyspace();
        let on = keyspace.map_or_else(
            || "--all".to_owned(),
            |keyspace| format!("-k {}", keyspace.name),
        );
        let (who, denied, role) = (&self.who, said(right, what), self.own_role());
        let mut why =
            format!("{who} may not {denied}; to allow it: kv role grant {role} {right} {on}");
        let parts = self.prefixes(right, what);
        if !parts.is_empty() {
            why = format!(
                "{why}. Access is currently limited to these key prefixes: --prefix {}",
                parts.join(", --prefix ")
            );
        }
        Err(self.denied(Some(right), keyspace, why))
    }

    /// Returns whether the caller may administer the entire cluster, including its users and roles.
    pub(crate) fn may_change_all(&self) -> bool {
        self.by(Right::Admin, What::Everything).is_some()
    }

    /// Checks every pair of permission and resource that one request needs.
    pub(crate) fn judge_all<'a>(
        &self,
        parts: impl IntoIterator<Item = (Right, What<'a>)>,
    ) -> Result<Verdict, Failure> {
        for (right, what) in parts {
            self.judge(right, what)?;
        }
        Ok(Verdict(()))
    }

    /// Checks a permission on the keyspace `name`, or on the entire cluster if `name` is empty.
    ///
    /// A cluster-wide grant is sufficient even if the keyspace is not in `catalog`, because this
    /// node may not have learned of a newly created keyspace yet.
    pub(crate) fn judge_named(
        &self,
        catalog: &Catalog,
        right: Right,
        name: &str,
    ) -> Result<Verdict, Failure> {
        if name.is_empty() {
            return self.judge(right, What::Everything);
        }
        match catalog.keyspace_named(name) {
            Some(keyspace) => self.judge(right, What::Keyspace(keyspace)),
            None if self.by(right, What::Everything).is_some() => Ok(Verdict(())),
            None => Err(Failure::keyspace_not_found(name)),
        }
    }

    /// Returns the key prefixes in the keyspace of `resource` on which the caller has `permission`,
    /// quoted for an error message.
    fn prefixes(&self, right: Right, what: What<'_>) -> Vec<String> {
        let lineage = what.keyspace().map(|keyspace| keyspace.lineage);
        let held = self.held.iter();
        let held = held.filter(|held| held.rights.contains(&right) && held.on.lineage() == lineage);
        let parts = held.filter_map(|held| match &held.on {
            On::Prefix(_, prefix) => Some(format!("\"{}\"", prefix.escape_ascii())),
            On::Everything | On::Keyspace(_) => None,
        });
        parts.collect()
    }

    fn denied(&self, right: Option<Right>, keyspace: Option<&Keyspace>, why: String) -> Failure {
        let keyspace = keyspace.map_or("", |keyspace| &keyspace.name);
        let right = right.map_or("", Right::word);
        if let Some(denials) = &self.denials {
            denials.note(&self.who, right, keyspace);
        }
        let failure = Failure::permission_denied(why);
        let named = [("right", right), ("keyspace", keyspace)];
        let named = named.into_iter().filter(|(_, value)| !value.is_empty());
        named.fold(failure, |failure, (name, value)| failure.with(name, value))
    }

    /// Returns the role to name in a suggested `kv role grant` command. This is the caller's custom
    /// role if there is exactly one, and a placeholder otherwise. Built-in roles cannot be changed.
    fn own_role(&self) -> &str {
        let mut own = self.roles.iter().filter(|role| built_in(role).is_none());
        match (own.next(), own.next()) {
            (Some(role), None) => role,
            (Some(_), Some(_)) | (None, _) => "ROLE",
        }
    }

    /// Returns the caller's name without the kind of identity, such as `user`, that precedes it.
    fn name(&self) -> &str {
        self.who.rsplit(' ').next().unwrap_or_default()
    }
}

impl Held {
    pub(super) fn on_everything(rights: impl IntoIterator<Item = Right>) -> Self {
        Self {
            role: String::new(),
            on: On::Everything,
            rights: rights.into_iter().collect(),
        }
    }
}

/// Describes a denied access for an error message. Keys are omitted, because they may be secret and
/// messages may be stored.
fn said(right: Right, what: What<'_>) -> String {
    let verb = match right {
        Right::Read => "read",
        Right::Write => "write",
        Right::Admin => "administer",
        Right::Metrics => "read the metrics of",
    };
    let what = match what {
        What::Everything => "the whole cluster".to_owned(),
        What::Keyspace(keyspace) => format!("all of keyspace {}", keyspace.name),
        What::Key(keyspace, _) => format!("this key in keyspace {}", keyspace.name),
        What::Range(keyspace, _) => format!("this entire range in keyspace {}", keyspace.name),
        What::Part(keyspace) => format!("any key in keyspace {}", keyspace.name),
    };
    format!("{verb} {what}")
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

    fn holding(on: On, rights: &[Right]) -> Rights {
        Rights {
            who: "alice".to_owned(),
            held: vec![Held {
                role: "shop".to_owned(),
                on,
                rights: rights.iter().copied().collect(),
            }],
            ..Rights::default()
        }
    }

    fn message(rights: &Rights, right: Right, what: What<'_>) -> String {
        let failure = rights.judge(right, what).unwrap_err();
        assert_eq!(failure.reason(), "PERMISSION_DENIED");
        failure.to_status().message().to_owned()
    }

    #[test]
    fn a_range_is_allowed_as_a_whole_or_refused_with_what_is_allowed() {
        let orders = keyspace(2, "orders");
        let rights = holding(On::Prefix(ORDERS, "eu/".into()), &[Right::Read]);
        let range = |from: &'static str, to: Option<&'static str>| {
            What::Range(&orders, (from.as_bytes(), to.map(str::as_bytes)))
        };
        for within in [range("eu/", Some("eu0")), range("eu/a", Some("eu/b"))] {
            assert!(rights.judge(Right::Read, within).is_ok(), "{within:?}");
        }
        let beyond = [
            range("", None),
            range("eu/", None),
            range("eu/", Some("eu1")),
            range("eu", Some("eu0")),
            What::Keyspace(&orders),
            What::Everything,
        ];
        for what in beyond {
            assert!(rights.judge(Right::Read, what).is_err(), "{what:?}");
        }
        let told = message(&rights, Right::Read, range("", None));
        assert!(told.contains("kv role grant ROLE read -k orders"), "{told}");
        assert!(told.ends_with("--prefix \"eu/\""), "{told}");
    }

    #[test]
    fn a_grant_is_on_its_own_keyspace_and_right() {
        let (orders, other) = (keyspace(2, "orders"), keyspace(3, "other"));
        let rights = holding(On::Keyspace(ORDERS), &[Right::Read]);
        assert!(rights.judge(Right::Read, What::Key(&orders, b"k")).is_ok());
        for (right, keyspace) in [(Right::Write, &orders), (Right::Read, &other)] {
            let told = message(&rights, right, What::Key(keyspace, b"secret"));
            assert!(!told.contains("secret"), "{told}");
        }
        // A keyspace that was recreated under the same name is not covered by the grant.
        let again = keyspace(4, "orders");
        assert!(rights.judge(Right::Read, What::Key(&again, b"k")).is_err());
    }

    #[test]
    fn who_has_a_role_without_the_grant_is_told_which_one_lacks_it() {
        let orders = keyspace(2, "orders");
        let app = |roles: &[&str]| Rights {
            who: "user app".to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            ..Rights::default()
        };
        let told = message(&app(&["shop"]), Right::Read, What::Keyspace(&orders));
        assert!(told.contains("kv role grant shop read -k orders"), "{told}");
        let told = message(&app(&["shop", "till"]), Right::Read, What::Everything);
        assert!(told.contains("kv role grant ROLE read --all"), "{told}");
        let told = app(&["shop"]).any().unwrap_err();
        let told = told.to_status().message().to_owned();
        assert!(told.contains("(shop) have no permissions"), "{told}");
    }

    #[test]
    fn who_has_no_role_is_told_so() {
        let rights = Rights {
            who: "user alice".to_owned(),
            ..Rights::default()
        };
        let told = message(&rights, Right::Read, What::Everything);
        assert!(told.contains("kv user roles alice --add ROLE"), "{told}");
    }
}
