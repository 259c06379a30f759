//! What somebody may do: the one place where it is judged.
//!
//! Invariants:
//! * a request reaches a core with a [`Verdict`] alone, and nobody else makes one;
//! * a range is allowed as a whole or refused: half of it would pass for all.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use meridian_core::catalog::users::{On, Right, Users, built_in};
use meridian_core::catalog::{Catalog, Keyspace};

use super::denials::Denials;
use crate::convert::Failure;

/// Proof that somebody may do what a request does.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Verdict(());

impl Verdict {
    /// What the node does for itself: measurements, health, ends of what it has begun.
    pub(crate) const fn of_node() -> Self {
        Self(())
    }
}

/// What a request is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum What<'a> {
    /// The cluster.
    Everything,
    /// Something about a keyspace as a whole.
    Keyspace(&'a Keyspace),
    /// A key, or the name of a lease.
    Key(&'a Keyspace, &'a [u8]),
    /// Keys from the first on, up to the second if there is one.
    Range(&'a Keyspace, (&'a [u8], Option<&'a [u8]>)),
    /// Anything in a keyspace: what is read of it then is judged for itself.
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
                // After keys that begin with 0xff alone comes nothing else.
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

/// Rights, and by which role they are held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    /// Empty: by the certificate, or as nobody is asked who they are.
    pub(crate) role: String,
    pub(crate) on: On,
    pub(crate) rights: BTreeSet<Right>,
}

/// What somebody may do.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rights {
    /// As messages name them.
    pub(super) who: String,
    pub(super) held: Vec<Held>,
    /// Their roles, whatever these may do.
    pub(super) roles: BTreeSet<String>,
    /// Why they may do nothing, where it is not for want of a role.
    pub(super) refusal: Option<String>,
    /// The old rules of certificates hold at the door.
    pub(crate) by_certificate: bool,
    pub(super) denials: Option<Arc<Denials>>,
}

impl Rights {
    /// Those of nobody: for what only words answers.
    pub(crate) fn nothing() -> &'static Self {
        static NOTHING: LazyLock<Rights> = LazyLock::new(Rights::default);
        &NOTHING
    }

    /// Everything: for what the node keeps for its clients, and tests of what comes after.
    pub(crate) fn all() -> &'static Self {
        static ALL: LazyLock<Rights> = LazyLock::new(|| Rights {
            held: vec![Held::on_everything(Right::ALL)],
            ..Rights::default()
        });
        &ALL
    }

    /// What the roles of a user give.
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

    /// They may do nothing, whatever it is: nobody knows them.
    pub(crate) const fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// By what they have a right, if they have.
    pub(crate) fn by(&self, right: Right, what: What<'_>) -> Option<&Held> {
        let mut held = self.held.iter();
        held.find(|held| held.rights.contains(&right) && what.is_on(&held.on))
    }

    /// All that they may do.
    pub(crate) fn held(&self) -> &[Held] {
        &self.held
    }

    /// Why they may do nothing, where it is not for want of a role.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// The same, for whoever only wants to know: nothing is refused to anybody.
    pub(crate) fn without_note(self) -> Self {
        Self {
            denials: None,
            ..self
        }
    }

    /// Whether they may do anything at all.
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

    /// The judgement of a request, or of a part of it.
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

    /// Whether they may change the cluster, and who may do so.
    pub(crate) fn may_change_all(&self) -> bool {
        self.by(Right::Admin, What::Everything).is_some()
    }

    /// The same of everything that one request does.
    pub(crate) fn judge_all<'a>(
        &self,
        parts: impl IntoIterator<Item = (Right, What<'a>)>,
    ) -> Result<Verdict, Failure> {
        for (right, what) in parts {
            self.judge(right, what)?;
        }
        Ok(Verdict(()))
    }

    /// The judgement of what is about the keyspace of that name, or about all without one. This node may not know yet of one that was
    /// just made.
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

    /// Parts of the keyspace on which they have the right.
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

    /// The role that a grant would be given to: theirs, if it is the only one that can be changed.
    fn own_role(&self) -> &str {
        let mut own = self.roles.iter().filter(|role| built_in(role).is_none());
        match (own.next(), own.next()) {
            (Some(role), None) => role,
            (Some(_), Some(_)) | (None, _) => "ROLE",
        }
    }

    /// Without what they have shown.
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

/// Without keys: they may be secret, and messages are kept.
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
        // Another one that was made under the name.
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
