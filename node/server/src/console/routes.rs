//! Dispatches the API requests of a logged-in user to their handlers.

use axum::http::StatusCode;
use meridian_core::catalog::users::Permission;
use serde_json::{Value, json};

use super::error::ConsoleError;
use super::user::ConsoleUser;
use super::{
    admin_actions, cluster_overview, conflicts, edit_key, index_query, key_browser, key_versions,
    metrics_history, resolve_conflicts, usage,
};
use crate::access::ProtectedResource;

impl ConsoleUser<'_> {
    pub(super) async fn handle(
        &self,
        endpoint: &str,
        params: &Value,
    ) -> Result<Value, ConsoleError> {
        let result = match endpoint {
            "me" => Ok(self.whoami()),
            "leave" => {
                self.console.sessions.end(&self.session.id);
                Ok(json!({}))
            }
            "cluster" => cluster_overview::overview(self).await,
            "hour" => metrics_history::last_hour(self, params).await,
            "sizes" => usage::sizes(self).await,
            "top" => usage::top(self, params).await,
            "slow" => usage::slow_log(self, params).await,
            "keys" => key_browser::list_keys(self, params).await,
            "query" => index_query::run(self, params).await,
            "edit" => edit_key::apply_edit(self, params).await,
            "rehearsal" => self
                .console
                .rehearsal
                .handle(&self.session.principal, params),
            "conflicts" => conflicts::list_conflicts(self, params).await,
            "settle" => resolve_conflicts::resolve_conflicts(self, params).await,
            "versions" => key_versions::read_versions(self, params).await,
            "node" => admin_actions::node_action(self, params).await,
            "keyspace" => admin_actions::alter_keyspace(self, params).await,
            _ => {
                return Err(ConsoleError::new(
                    StatusCode::NOT_FOUND,
                    "unknown console API endpoint",
                ));
            }
        };
        result.map_err(|status| ConsoleError::from_status(&status))
    }

    /// Returns the user's name and permissions, from which the page decides which buttons to offer.
    fn whoami(&self) -> Value {
        let permissions = self.session.principal.permissions();
        let is_allowed = |permission| {
            permissions
                .find_grant(permission, ProtectedResource::Cluster)
                .is_some()
        };
        json!({
            "who": self.session.principal.caller().to_string(),
            "admin": is_allowed(Permission::Admin),
            "write": is_allowed(Permission::Write) || permissions.grants().iter().any(|grant| grant.permissions.contains(&Permission::Write)),
        })
    }
}
