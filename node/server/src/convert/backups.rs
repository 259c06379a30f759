//! Wire conversions for the pages that backups read and the versions that restores write.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, FieldVersion, GroupedVersion, Hlc, Incarnation, Map, Subkey,
    SubkeyKind, ZoneId,
};
use meridian_core::api::backup::{
    BackupPage, BackupQuery, BackupSelection, ChangedKey, LogPosition, RestoreBatch, RestorePage,
};
use meridian_core::api::write::Effect;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::Sharding;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::FIELD_SIZE_BYTES_MAX;
use meridian_proto::admin::v1 as pb;

use super::keyspace_policy::zone_id_by_name;
use super::operations::{check_key, check_value};
use crate::api_error::ApiError;

/// Converts a backup's request for the keys of `shard` that changed since a given position in the
/// shard's log.
pub(crate) fn changed_from_wire(
    shard: ShardId,
    request: pb::ChangedRequest,
) -> Result<BackupQuery, ApiError> {
    let selection = match pb::Want::try_from(request.want) {
        Ok(pb::Want::Entries) => BackupSelection::Entries,
        Ok(pb::Want::Nothing) => BackupSelection::KeepAlive,
        Ok(pb::Want::Digest) => BackupSelection::Digest,
        Ok(pb::Want::Gone) => BackupSelection::RemovedKeys,
        Err(_unknown) => return Err(ApiError::want_unsupported(request.want)),
    };
    Ok(BackupQuery {
        shard,
        since: request.since.map(log_position_from_wire),
        from: request.from,
        selection,
    })
}

/// Converts a page of changed keys to a response.
pub(crate) fn page_to_wire(catalog: &Catalog, page: BackupPage) -> pb::ChangedResponse {
    let (digest, keys) = page.digest;
    let entries = page.keys.into_iter();
    pb::ChangedResponse {
        place: Some(pb::LogPlace {
            log: page.position.log.raw(),
            index: page.position.index,
        }),
        full: page.full,
        entries: entries.map(|entry| entry_to_wire(catalog, entry)).collect(),
        next: page.next.unwrap_or_default(),
        digest: Bytes::copy_from_slice(&digest.to_be_bytes()),
        keys,
    }
}

fn entry_to_wire(catalog: &Catalog, entry: ChangedKey) -> pb::BackupEntry {
    let visible = if entry.set.has_live() {
        entry.set.versions_for_backup()
    } else {
        Vec::new()
    };
    pb::BackupEntry {
        continues: entry.map_part().is_some(),
        versions: visible
            .iter()
            .map(|version| pb::BackupVersion {
                derived: visible.len() > 1 && version.is_derived(),
                ..version_to_wire(catalog, version)
            })
            .collect(),
        key: entry.key,
        leased: entry.leased,
    }
}

fn version_to_wire(catalog: &Catalog, version: &GroupedVersion<'_>) -> pb::BackupVersion {
    let newest = version.newest();
    let zone = newest.map_or(ZoneId::GLOBAL, |newest| newest.dot.zone());
    let map = newest.and_then(|newest| newest.content.map());
    let fields = map.into_iter().flat_map(Map::versions);
    pb::BackupVersion {
        value: version.value().unwrap_or_default(),
        deleted: !version.is_live(),
        zone: catalog.zones.get(&zone).cloned().unwrap_or_default(),
        written_at_ms: newest.map_or(0, |newest| newest.written_at.wall_ms()),
        expires_at_ms: version.expires_at_ms().unwrap_or(0),
        written_at_order: newest.map_or(0, |newest| newest.written_at.logical().into()),
        fields: fields.map(|field| field_to_wire(catalog, field)).collect(),
        part: None,
        derived: false,
        large_map: map.is_some_and(|map| map.extent().is_some()),
        collection: map.is_some_and(|map| map.kind().is_some()),
    }
}

fn field_to_wire(catalog: &Catalog, field: &FieldVersion) -> pb::BackupField {
    let version = pb::BackupVersion {
        value: field.value.clone(),
        zone: catalog
            .zones
            .get(&field.dot.zone())
            .cloned()
            .unwrap_or_default(),
        written_at_ms: field.written_at.wall_ms(),
        written_at_order: field.written_at.logical().into(),
        ..pb::BackupVersion::default()
    };
    pb::BackupField {
        name: field.name.clone(),
        version: Some(version),
    }
}

/// Converts a position in a shard's log.
pub(crate) const fn log_position_from_wire(position: pb::LogPlace) -> LogPosition {
    LogPosition {
        log: Incarnation::from_raw(position.log),
        index: position.index,
    }
}

/// Validates and converts a batch of versions to restore into one shard.
pub(crate) fn restored_from_wire(
    catalog: &Catalog,
    request: pb::RestoreWriteRequest,
) -> Result<RestoreBatch, ApiError> {
    let (keyspace, shard) = restored_shard(catalog, request.keyspace, request.shard)?;
    let zone = origin_zone(catalog, &request.zone)?;
    check_first(request.first, &request.versions)?;
    let versions = request.versions.into_iter();
    let effects: Vec<Effect> = versions
        .map(|version| effect_from_wire(catalog, version))
        .collect::<Result<_, _>>()?;

    let sharding = catalog.sharding_of(keyspace);
    for effect in &effects {
        check_placement(sharding, shard, effect)?;
    }
    Ok(RestoreBatch {
        keyspace,
        shard,
        incarnation: Incarnation::new(zone, request.nonce),
        first: request.first,
        effects,
        op_floor_ms: request.op_floor_ms,
    })
}

/// Validates and converts a page of a shard's sorted stream.
pub(crate) fn restore_page_from_wire(
    catalog: &Catalog,
    request: pb::RestoreLoadRequest,
) -> Result<RestorePage, ApiError> {
    let (keyspace, shard) = restored_shard(catalog, request.keyspace, request.shard)?;
    check_first(request.first, &request.versions)?;

    let sharding = catalog.sharding_of(keyspace);
    let mut versions: Vec<(ZoneId, Effect)> = Vec::with_capacity(request.versions.len());
    for restored in request.versions {
        let version = restored.version.as_ref();
        let zone = origin_zone(catalog, version.map_or("", |version| &version.zone))?;
        let is_plain = version.is_none_or(|version| !version.deleted && version.part.is_none());
        let effect = effect_from_wire(catalog, restored)?;
        check_placement(sharding, shard, &effect)?;
        if !is_plain
            || versions
                .last()
                .is_some_and(|(_, last)| last.key >= effect.key)
        {
            return Err(invalid(format!(
                "key {} is out of order, deleted, or a part of a map; send it with `RestoreWrite`",
                meridian_causal::parent_key(&effect.key).escape_ascii()
            )));
        }
        versions.push((zone, effect));
    }

    let page = RestorePage::new((keyspace, shard), request.nonce, request.first);
    Ok(RestorePage {
        flush: request.flush,
        ..page.with_versions(versions)
    })
}

fn restored_shard(
    catalog: &Catalog,
    keyspace: u64,
    requested: u32,
) -> Result<(KeyspaceId, ShardId), ApiError> {
    let keyspace = keyspace_id_from_wire(keyspace)?;
    let record = catalog.keyspaces.get(&keyspace);
    let shards = record.map_or(0, |record| record.shards);
    let shard = u16::try_from(requested).ok().map(ShardId);
    let shard = shard.filter(|shard| shard.0 < shards);
    let shard = shard.ok_or_else(|| {
        let error = ApiError::keyspace_not_found(&format!("{keyspace} (restore target, shard {requested})"));
        match shards.checked_sub(1) {
            Some(last) => error.with_message(format!(
                "cannot restore shard {requested}: it is out of range, because the last shard of the target keyspace (id {keyspace}) \
                 is shard {last}"
            )),
            None => error,
        }
    })?;
    Ok((keyspace, shard))
}

fn origin_zone(catalog: &Catalog, name: &str) -> Result<ZoneId, ApiError> {
    match name {
        "" => Ok(ZoneId::GLOBAL),
        name => zone_id_by_name(catalog, name),
    }
}

fn check_first(first: u64, versions: &[pb::RestoreVersion]) -> Result<(), ApiError> {
    if !versions.is_empty() && first == 0 {
        return Err(invalid(
            "invalid restore request: the number of the first version (field `first`) must be at least 1".to_owned(),
        ));
    }
    Ok(())
}

fn check_placement(
    sharding: Option<Sharding>,
    shard: ShardId,
    effect: &Effect,
) -> Result<(), ApiError> {
    let key = meridian_causal::parent_key(&effect.key);
    if sharding.is_some_and(|sharding| sharding.shard_of(key) != shard) {
        return Err(invalid(format!(
            "key {} does not belong to shard {}; restore with the shard count and the hash tags of the backup",
            key.escape_ascii(),
            shard.0
        )));
    }
    Ok(())
}

/// Converts a keyspace id from its protobuf form. A keyspace that is being restored has no name
/// yet, so restore requests identify it by id.
pub(crate) fn keyspace_id_from_wire(id: u64) -> Result<KeyspaceId, ApiError> {
    let id = u32::try_from(id).map(KeyspaceId);
    id.map_err(|_out_of_range| invalid("the keyspace id is out of range".to_owned()))
}

fn effect_from_wire(catalog: &Catalog, restored: pb::RestoreVersion) -> Result<Effect, ApiError> {
    check_key(&restored.key)?;
    let version = restored.version.unwrap_or_default();
    match &version.part {
        // The field of a sorted set's largest member also has its score.
        Some(pb::backup_version::Part::Field(name))
            if name.starts_with(meridian_causal::MEMBER_PREFIX) =>
        {
            let member = meridian_causal::StoredMember::decode(name, [&version.value].into_iter());
            check_value(
                &member
                    .ok_or_else(|| {
                        invalid(
                            "invalid restore request: a member of a collection is malformed"
                                .to_owned(),
                        )
                    })?
                    .value,
            )?;
        }
        Some(_) | None => check_value(&version.value)?,
    }
    let order = version.written_at_order.saturating_as::<u16>();
    if version.deleted && !version.value.is_empty() {
        return Err(invalid(
            "invalid restore request: a version is marked as deleted but has a value".to_owned(),
        ));
    }
    let content = if version.deleted {
        Content::Tombstone
    } else if version.derived && catalog.level >= FeatureLevel::SAFE_DEFAULTS {
        Content::derived(version.value)
    } else {
        Content::Value(version.value)
    };
    if !version.fields.is_empty() {
        return Err(invalid(
            "invalid restore request: a version has `fields` set, but each field of a map must be restored separately".to_owned(),
        ));
    }
    Ok(Effect {
        key: stored_name(restored.key, version.part)?,
        content,
        replaced: CausalContext::new(),
        written_at: Hlc::new(version.written_at_ms, order),
        expires_at_ms: Some(version.expires_at_ms).filter(|time| *time > 0),
        op_id: None,
        transaction: None,
    })
}

/// Returns the name under which a restored version is stored: `key` itself or, if `part` is set,
/// the subkey (separate record) that holds the key's expiry or one of its map fields.
fn stored_name(key: Bytes, part: Option<pb::backup_version::Part>) -> Result<Bytes, ApiError> {
    use pb::backup_version::Part as Wire;
    let kind = match &part {
        None => return Ok(key),
        Some(Wire::End(_)) => SubkeyKind::Expiry,
        Some(Wire::Field(name)) if name.len() <= FIELD_SIZE_BYTES_MAX => SubkeyKind::Field(name),
        Some(Wire::Field(_)) => {
            return Err(invalid(format!(
                "a field name must be at most {FIELD_SIZE_BYTES_MAX} bytes long"
            )));
        }
    };
    Ok(Subkey { key: &key, kind }.name())
}

fn invalid(message: String) -> ApiError {
    ApiError::invalid("INVALID_ARGUMENT", message)
}
