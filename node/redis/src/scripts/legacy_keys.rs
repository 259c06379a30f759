//! Migrates the Lua scripts that earlier releases stored as keys of a Redis database into the nodes' script files.
//!
//! These keys are read for as long as any exist, because a restored backup may contain some.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_core::api::redis_script_keys::{PREFIX, is_script_key};
use meridian_node_server::access::Permissions;
use meridian_node_server::redis_state::script_files::script_name;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use crate::RedisFrontend;
use crate::backend::KeyspaceClient;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The delay before the next pass that moves scripts from keys into files. `MIGRATION_RETRY`
/// applies instead if a pass could not start or finish.
const MIGRATION_INTERVAL: Duration = Duration::from_hours(1);
const MIGRATION_RETRY: Duration = Duration::from_secs(5);

fn script_key(name: &str) -> Bytes {
    [PREFIX, name.as_bytes()].concat().into()
}

impl RedisFrontend {
    /// Returns a handle with full permissions for each Redis database (keyspace) that accepts
    /// writes in this zone. Scripts that are stored as keys are in the first one.
    fn writable_databases(&self) -> impl Iterator<Item = KeyspaceClient<'_>> {
        let (service, redis) = (&self.service, &self.redis);
        let names = self.databases.iter();
        let writable =
            names.filter(|name| service.zone_count(name) > 0 && !service.is_mirrored(name));
        writable.map(|name| {
            KeyspaceClient::new(
                service,
                redis,
                name,
                Arc::new(Permissions::all().clone()),
                self.command_timeout(),
            )
        })
    }

    pub(super) async fn get_script_key(&self, name: &str) -> Option<Bytes> {
        let get = kv::Get {
            key: script_key(name),
            ..kv::Get::default()
        };
        let database = self.writable_databases().next()?;
        let result = database
            .execute_one(ShardOp::Client(Operation::Get(get)))
            .await;
        let result = result.inspect_err(|error| {
            tracing::debug!(
                error.message,
                "cannot read a script that an earlier release stored as a key"
            );
        });
        let Ok(WireResponse::Get(get)) = result else {
            return None;
        };
        let mut texts = get.siblings.into_iter().map(|sibling| sibling.value);
        texts.find(|text| script_name(text) == name)
    }

    pub(super) async fn delete_script_keys(&self) -> Result<(), Reply> {
        let database = self.writable_databases().next();
        match database {
            Some(database) => database.delete_matching(PREFIX, is_script_key).await,
            None => Ok(()),
        }
    }

    /// Periodically moves the scripts that earlier releases stored as keys into the nodes' script
    /// files. Never returns.
    pub(crate) async fn migrate_script_keys(self: Arc<Self>) {
        loop {
            let mut is_complete = self.service.admit().is_ok();
            let databases: Vec<_> = self.writable_databases().filter(|_| is_complete).collect();
            for database in &databases {
                if let Err(error) = self.migrate_database(database).await {
                    tracing::debug!(
                        ?error,
                        database.keyspace,
                        "cannot convert Lua scripts that an earlier release stored as keys into script files; will retry"
                    );
                    is_complete = false;
                }
            }
            tokio::time::sleep(if is_complete {
                MIGRATION_INTERVAL
            } else {
                MIGRATION_RETRY
            })
            .await;
        }
    }

    async fn migrate_database(&self, database: &KeyspaceClient<'_>) -> Result<(), Reply> {
        let mut scan = kv::Scan {
            prefix: Bytes::from_static(PREFIX),
            ..kv::Scan::default()
        };
        loop {
            let page = database.scan_page(&scan).await?;
            for entry in page
                .entries
                .into_iter()
                .filter(|entry| is_script_key(&entry.key))
            {
                let mut texts = entry.siblings.iter().map(|sibling| &sibling.value);
                let Some(text) = texts.find(|text| script_key(&script_name(text)) == entry.key)
                else {
                    continue;
                };
                if !self.share_script(text).await {
                    return Err(Reply::error("ERR cannot store a script in a file"));
                }
                let delete = kv::Delete {
                    key: entry.key,
                    intent: kv::Intent::Overwrite.into(),
                    ..kv::Delete::default()
                };
                let deleted = database
                    .with_new_deadline()
                    .execute_one(ShardOp::Client(Operation::Delete(delete)))
                    .await;
                deleted.map_err(|error| errors::from_service(&error))?;
            }
            scan.page_token = page.next_page_token;
            if scan.page_token.is_empty() {
                return Ok(());
            }
        }
    }
}
