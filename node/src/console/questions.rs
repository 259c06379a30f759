//! Dispatches the API requests of a logged-in user to their handlers.

use axum::http::StatusCode;
use meridian_core::catalog::users::Right;
use serde_json::{Value, json};

use super::refused::Refused;
use super::visitor::Visitor;
use super::{acts, browse, cluster, conflicts, editing, hour, settling, versions};
use crate::access::What;

impl Visitor<'_> {
    pub(super) async fn answer(&self, what: &str, asked: &Value) -> Result<Value, Refused> {
        let answered = match what {
            "me" => Ok(self.me()),
            "leave" => {
                self.console.sessions.end(&self.session.id);
                Ok(json!({}))
            }
            "cluster" => cluster::cluster(self).await,
            "hour" => hour::hour(self, asked).await,
            "keys" => browse::keys(self, asked).await,
            "edit" => editing::edit(self, asked).await,
            "rehearsal" => self.console.rehearsal.answer(&self.session.bearer, asked),
            "conflicts" => conflicts::page(self, asked).await,
            "settle" => settling::settle(self, asked).await,
            "versions" => versions::versions(self, asked).await,
            "node" => acts::node(self, asked).await,
            "keyspace" => acts::keyspace(self, asked).await,
            _ => {
                return Err(Refused::new(
                    StatusCode::NOT_FOUND,
                    "unknown console API endpoint",
                ));
            }
        };
        answered.map_err(|status| Refused::of(&status))
    }

    /// Returns the user's name and permissions, from which the page decides which buttons to offer.
    fn me(&self) -> Value {
        let rights = self.session.bearer.rights();
        let may = |right| rights.by(right, What::Everything).is_some();
        json!({
            "who": self.session.bearer.caller().to_string(),
            "admin": may(Right::Admin),
            "write": may(Right::Write) || rights.held().iter().any(|held| held.rights.contains(&Right::Write)),
        })
    }
}
