//! Validates and applies changes to size quotas and rate limits.

use super::validation::{ACK, invalid_argument};
use crate::api::request::Response;
use crate::catalog::Catalog;
use crate::catalog::keyspace_settings::Setting;
use crate::catalog::quotas::QuotaChange;
use crate::catalog::users::Users;
use crate::error::Error;

pub(super) fn apply(
    catalog: &mut Catalog,
    users: &Users,
    change: QuotaChange,
) -> Result<Response, Error> {
    match change {
        QuotaChange::KeyspaceSize { name, max_bytes } => {
            let lineage = catalog
                .keyspace_named(&name)
                .ok_or(Error::KeyspaceNotFound)?
                .lineage;
            let setting = Setting::MaxSize(max_bytes.unwrap_or(0));
            catalog.change_settings(lineage, [setting].into_iter().collect());
        }
        QuotaChange::UserRate { name, .. } if !is_user(users, &name) => {
            return Err(invalid_argument(format!(
                "no user is named {name:?}; register the user first: kv user create NAME --role ROLE"
            )));
        }
        QuotaChange::UserRate { name, per_second } => {
            catalog.user_rates.remove(&name);
            catalog
                .user_rates
                .extend(per_second.map(|rate| (name, rate)));
        }
    }
    Ok(ACK)
}

/// Returns the catalog without the rate limits of deleted users, or `None` if it has none.
pub(super) fn without_deleted_users(catalog: &Catalog, users: &Users) -> Option<Catalog> {
    catalog
        .user_rates
        .keys()
        .find(|name| !is_user(users, name))?;

    let mut pruned = catalog.clone();
    pruned.user_rates.retain(|name, _| is_user(users, name));
    Some(pruned)
}

fn is_user(users: &Users, name: &str) -> bool {
    users.users.get(name).is_some_and(|user| !user.deleted)
}
