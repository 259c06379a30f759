//! Preserves the grants on a keyspace that a restored keyspace replaces.
//!
//! A grant refers to the keyspace itself and not to its name, so it is lost when the keyspace is
//! deleted.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, NodeAdmin, reason};

use super::site::Site;
use crate::app::App;
use crate::human;

/// The grants of all roles on one keyspace.
pub(super) struct Grants {
    keyspace: String,
    of_roles: Vec<(String, wire::Grant)>,
    /// Whether the cluster has any roles other than the built-in ones.
    has_roles: bool,
}

impl Grants {
    /// Fetches the grants on the keyspace called `keyspace`. There are none if it does not exist.
    pub(super) async fn on(site: &Site, keyspace: &str) -> Result<Self, Error> {
        let ask = |node: NodeAdmin| async move { node.user_list(wire::UserListRequest {}).await };
        let listed = match site.client.admin().any_node(ask).await {
            // The nodes run a release that does not support roles.
            Err(error) if error.reason() == reason::UNIMPLEMENTED => {
                wire::UserListResponse::default()
            }
            listed => listed?,
        };
        let made = listed.roles.into_iter().filter(|role| !role.built_in);
        let made: Vec<wire::Role> = made.collect();
        let has_roles = !made.is_empty();
        let all = made.into_iter().flat_map(|role| {
            let name = role.name;
            let grants = role.grants.into_iter();
            grants.map(move |grant| (name.clone(), grant))
        });
        let on = |grant: &wire::Grant| {
            let on = grant.on.as_ref();
            on.is_some_and(|on| !on.all && on.keyspace == keyspace)
        };
        Ok(Self {
            keyspace: keyspace.to_owned(),
            of_roles: all.filter(|(_, grant)| on(grant)).collect(),
            has_roles,
        })
    }

    /// Recreates the grants on the keyspace that now has the name. Reports each grant that could
    /// not be recreated, and returns whether all succeeded.
    pub(super) async fn give_again(self, app: &mut App<'_>, site: &Site) -> bool {
        let mut lost = Vec::new();
        for (role, grant) in &self.of_roles {
            let request = wire::RoleGrantRequest {
                role: role.clone(),
                grant: Some(grant.clone()),
            };
            let call = |node: NodeAdmin| {
                let request = request.clone();
                async move { node.role_grant(request).await }
            };
            if let Err(error) = site.client.admin().any_node(call).await {
                lost.push(format!("{} ({error})", command(role, grant)));
            }
        }
        self.tell(app, &lost);
        if self.has_roles && self.of_roles.is_empty() {
            let keyspace = &self.keyspace;
            app.out.hint(&format!(
                "note: no role has a grant that names the restored keyspace {keyspace}; to grant access, run `kv role grant ROLE \
                 read,write -k {keyspace}`"
            ));
        }
        lost.is_empty()
    }

    /// Reports all grants as lost together with the replaced keyspace.
    pub(super) fn tell_lost(&self, app: &mut App<'_>) {
        let lost = self.of_roles.iter();
        let lost: Vec<String> = lost.map(|(role, grant)| command(role, grant)).collect();
        self.tell(app, &lost);
    }

    fn tell(&self, app: &mut App<'_>, lost: &[String]) {
        let keyspace = &self.keyspace;
        for command in lost {
            app.out.note(&format!(
                "a role lost its permissions on keyspace {keyspace} when the restore replaced the empty keyspace of that name; to \
                 grant them again, run: {command}"
            ));
        }
    }
}

fn command(role: &str, grant: &wire::Grant) -> String {
    let on = grant.on.clone().unwrap_or_default();
    let prefix = if on.prefix.is_empty() {
        String::new()
    } else {
        format!(" --prefix {}", human::line(&on.prefix))
    };
    let (rights, keyspace) = (grant.rights.join(","), on.keyspace);
    format!("kv role grant {role} {rights} -k {keyspace}{prefix}")
}
