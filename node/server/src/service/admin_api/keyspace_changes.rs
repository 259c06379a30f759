//! Creates and alters keyspaces. A request's policy and settings become one command of the control group.

use std::time::Duration;

use az::SaturatingAs;
use meridian_core::api::request::{
    AlterAction, ControlRequest, KeyspaceAlter, KeyspaceChange, KeyspaceCreate, Request, Response,
};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::indexes::IndexChanges;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::leader_layout::LeaderChange;
use meridian_core::catalog::quotas::QuotaChange;
use meridian_core::catalog::{Catalog, PolicyChange};
use meridian_core::error::EffectStatus;
use meridian_core::ids::KeyspaceId;
use meridian_proto::admin::v1 as pb;

use super::AdminCtx;
use super::catalog_change::{self, FailedChange, Resend};
use crate::api_error::ApiError;
use crate::convert::indexes;
use crate::convert::keyspace_policy::{self, keyspace_to_wire};
use crate::convert::keyspace_settings::settings_from_wire;
use crate::convert::request_scope::take_hash_tags_suffix;
use crate::core_client::control_call;
use crate::service::AdminService;

/// Removes and returns the settings for which the previous release has commands of their own, while its nodes may run.
pub(super) fn take_separate(
    settings: &mut KeyspaceSettings,
    level: FeatureLevel,
) -> KeyspaceSettings {
    let is_separate = level < FeatureLevel::KEYSPACE_SETTINGS;
    KeyspaceSettings {
        max_bytes: settings.max_bytes.take_if(|_| is_separate),
        leaders: settings.leaders.take_if(|_| is_separate),
        ..KeyspaceSettings::default()
    }
}

impl AdminService {
    pub(super) async fn create_keyspace(
        &self,
        mut request: pb::KeyspaceCreateRequest,
        ctx: AdminCtx,
    ) -> Result<pb::Keyspace, ApiError> {
        let has_hash_tags = take_hash_tags_suffix(&mut request.name);
        let indexes = indexes::take_changes(&mut request.settings)?;
        let catalog = self.calls.cluster.catalog();
        let mut settings = settings_from_wire(
            &catalog,
            ConflictPolicy::default(),
            request.policy.as_ref(),
            &request.settings,
        )?;

        let separate = take_separate(&mut settings, catalog.level);

        let create = KeyspaceCreate {
            name: request.name.clone(),
            shards: (request.shards > 0).then(|| request.shards.saturating_as()),
            policy: keyspace_policy::from_wire(&catalog, &request.mode, request.policy)?,
            local_zone: self.calls.cluster.local.zone,
        };
        let change = KeyspaceChange::create(create)
            .with_settings(settings)
            .with_indexes(indexes)
            .with_hash_tags(has_hash_tags);
        let result = self.calls.call(control_call(change, ctx.0), ctx.1).await;
        let Response::KeyspaceCreated(id) = result.map_err(ApiError::from_core)? else {
            return Err(ApiError::unexpected_response());
        };

        let sent = self.send_separately(&request.name, separate, ctx).await;
        sent.map_err(|error| error.with_effect(EffectStatus::Applied))?;
        self.await_keyspace(
            Some(id),
            &request.name,
            (separate, &IndexChanges::new()),
            ctx.1,
        )
        .await
    }

    pub(super) async fn alter_keyspace(
        &self,
        mut request: pb::KeyspaceAlterRequest,
        ctx: AdminCtx,
    ) -> Result<pb::Keyspace, ApiError> {
        let (catalog, name) = (self.calls.cluster.catalog(), &request.name);
        let alter = KeyspaceAlter {
            request: keyspace_policy::alter_from_wire(&catalog, &request)?,
            name: name.clone(),
            local_zone: self.calls.cluster.local.zone,
        };
        let indexes = indexes::take_changes(&mut request.settings)?;
        let current = catalog
            .keyspace_named(name)
            .map(|keyspace| catalog.conflict_policy(keyspace));
        let requested = settings_from_wire(
            &catalog,
            current.unwrap_or_default(),
            request.policy.as_ref(),
            &request.settings,
        )?;
        Box::pin(self.check_space_for_alter(&catalog, &alter, ctx.1)).await?;

        let mut settings = requested;
        let separate = take_separate(&mut settings, catalog.level);
        let has_action = alter.request != AlterAction::Change(PolicyChange::default())
            || (requested.is_empty() && indexes.is_empty());
        let change = if has_action {
            KeyspaceChange::alter(alter).with_settings(settings)
        } else {
            KeyspaceChange::of_settings(name, settings)
        };

        let mut newest = None;
        if has_action || !settings.is_empty() || !indexes.is_empty() {
            let change = change.with_indexes(indexes.clone());
            let Response::KeyspaceAltered {
                keyspace,
                successor,
            } = self.send_idempotent(change.into(), ctx).await?
            else {
                return Err(ApiError::unexpected_response());
            };
            newest = Some(successor.unwrap_or(keyspace));
        }
        let sent = self.send_separately(name, separate, ctx).await;
        sent.map_err(|error| {
            if newest.is_some() {
                error.with_effect(EffectStatus::Applied)
            } else {
                error
            }
        })?;
        self.await_keyspace(newest, name, (requested, &indexes), ctx.1)
            .await
    }

    async fn send_separately(
        &self,
        name: &str,
        settings: KeyspaceSettings,
        ctx: AdminCtx,
    ) -> Result<(), ApiError> {
        let quota = settings.max_bytes.map(|bytes| {
            let (name, max_bytes) = (name.to_owned(), (bytes > 0).then_some(bytes));
            ControlRequest::SetQuota(QuotaChange::KeyspaceSize { name, max_bytes })
        });
        let leaders = settings.leaders.map(|layout| {
            ControlRequest::Leaders(LeaderChange::Pin {
                name: name.to_owned(),
                layout,
            })
        });

        for request in quota.into_iter().chain(leaders) {
            self.send_idempotent(request.into(), ctx).await?;
        }
        Ok(())
    }

    /// Sends a change to the control group, and retries until it gets a result or the timeout expires. The operator
    /// may be altering the keyspace because of an outage that also took down that group's leader.
    async fn send_idempotent(&self, request: Request, ctx: AdminCtx) -> Result<Response, ApiError> {
        let result = catalog_change::send(&self.calls, &request, Resend::UntilDecided, ctx).await;
        result.map_err(FailedChange::into_error)
    }

    /// Waits until this node's catalog has the keyspace `id`, and `name` has `settings` and `indexes`. Returns the keyspace of that
    /// name, which the next request to this node is then certain to find.
    async fn await_keyspace(
        &self,
        id: Option<KeyspaceId>,
        name: &str,
        (settings, indexes): (KeyspaceSettings, &IndexChanges),
        timeout: Duration,
    ) -> Result<pb::Keyspace, ApiError> {
        let is_applied = |catalog: &Catalog| {
            let Some(named) = catalog.keyspace_named(name) else {
                return false;
            };
            let definition = |index: &str| {
                catalog
                    .indexes_of(named)
                    .get(index)
                    .map(|index| &index.definition)
            };
            id.is_none_or(|id| catalog.keyspaces.contains_key(&id))
                && catalog.settings(named).changed_by(settings) == catalog.settings(named)
                && indexes
                    .iter()
                    .all(|(index, changed)| definition(index) == changed.as_ref())
        };
        let catalog = self.await_catalog(timeout, is_applied).await?;

        let keyspace = catalog
            .keyspace_named(name)
            .map(|named| keyspace_to_wire(&catalog, named));
        keyspace.ok_or_else(ApiError::unexpected_response)
    }
}
