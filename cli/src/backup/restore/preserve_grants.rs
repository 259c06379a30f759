//! Preserves the permissions (grants) that roles have on an existing keyspace when a restore
//! replaces it with a keyspace of the same name.
//!
//! A grant refers to the keyspace itself and not to its name, so it is lost when the keyspace is
//! deleted.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, NodeAdmin};

use super::target_cluster::TargetCluster;
use crate::app::App;
use crate::human_format;

/// The permissions that all roles have been granted on one keyspace.
pub(super) struct KeyspaceGrants {
    keyspace: String,
    by_role: Vec<(String, wire::Grant)>,
    /// Whether the cluster has any roles other than the built-in ones.
    has_roles: bool,
}

impl KeyspaceGrants {
    /// Fetches the grants on the keyspace called `keyspace`. There are none if it does not exist.
    pub(super) async fn fetch(target: &TargetCluster, keyspace: &str) -> Result<Self, Error> {
        let call = |node: NodeAdmin| async move { node.user_list(wire::UserListRequest {}).await };
        let response = target.client.admin().any_node(call).await?;
        let custom_roles = response.roles.into_iter().filter(|role| !role.built_in);
        let custom_roles: Vec<wire::Role> = custom_roles.collect();
        let has_roles = !custom_roles.is_empty();
        let all = custom_roles.into_iter().flat_map(|role| {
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
            by_role: all.filter(|(_, grant)| on(grant)).collect(),
            has_roles,
        })
    }

    /// Grants the permissions of the replaced keyspace again, on the restored keyspace of the same
    /// name. Reports each grant that could not be recreated, and returns whether all succeeded.
    pub(super) async fn reapply(self, app: &mut App<'_>, target: &TargetCluster) -> bool {
        let mut lost = Vec::new();
        for (role, grant) in &self.by_role {
            let request = wire::RoleGrantRequest {
                role: role.clone(),
                grant: Some(grant.clone()),
            };
            let call = |node: NodeAdmin| {
                let request = request.clone();
                async move { node.role_grant(request).await }
            };
            if let Err(error) = target.client.admin().any_node(call).await {
                lost.push(format!("{} ({error})", grant_command(role, grant)));
            }
        }
        self.report_lost(app, &lost);
        if self.has_roles && self.by_role.is_empty() {
            let keyspace = &self.keyspace;
            app.out.hint(&format!(
                "note: no role has a grant that names the restored keyspace {keyspace}; to grant access, run `kv role grant ROLE \
                 read,write -k {keyspace}`"
            ));
        }
        lost.is_empty()
    }

    /// Warns the user that every grant was lost when the restore deleted the keyspace that it
    /// replaces, and prints the commands that recreate them.
    pub(super) fn report_all_lost(&self, app: &mut App<'_>) {
        let lost = self.by_role.iter();
        let lost: Vec<String> = lost
            .map(|(role, grant)| grant_command(role, grant))
            .collect();
        self.report_lost(app, &lost);
    }

    fn report_lost(&self, app: &mut App<'_>, lost: &[String]) {
        let keyspace = &self.keyspace;
        for command in lost {
            app.out.note(&format!(
                "a role lost its permissions on keyspace {keyspace} when the restore replaced the empty keyspace of that name; to \
                 grant them again, run: {command}"
            ));
        }
    }
}

fn grant_command(role: &str, grant: &wire::Grant) -> String {
    let scope = grant.on.clone().unwrap_or_default();
    let prefix = if scope.prefix.is_empty() {
        String::new()
    } else {
        format!(" --prefix {}", human_format::escaped(&scope.prefix))
    };
    let (permissions, keyspace) = (grant.rights.join(","), scope.keyspace);
    format!("kv role grant {role} {permissions} -k {keyspace}{prefix}")
}
