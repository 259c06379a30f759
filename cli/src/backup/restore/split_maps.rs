//! Converts a backed-up version into the form in which a restore sends it. A map is split into
//! parts, each attributed to the zone that wrote it.

use bytes::Bytes;
use meridian_client::proto::admin::v1::backup_version::Part;
use meridian_client::proto::admin::v1::{BackupVersion, RestoreVersion};

/// Converts a backed-up version into the messages that restore it. A plain value needs one message.
/// A map needs one for its expiry time, if it has one, and one for each field.
///
/// A map's expiry gets the write time of the map's newest field, so that it applies to all fields.
pub(super) fn restore_versions(key: &Bytes, version: &BackupVersion) -> Vec<RestoreVersion> {
    let to_message = |version: BackupVersion, part| RestoreVersion {
        key: key.clone(),
        version: Some(BackupVersion { part, ..version }),
    };
    if version.fields.is_empty() && !version.large_map {
        return vec![to_message(version.clone(), None)];
    }
    // A large map's expiry is restored from its first entry, which has no fields.
    let is_first = !version.large_map || version.fields.is_empty();
    let expiry = (version.expires_at_ms > 0 && is_first).then(|| BackupVersion {
        zone: version.zone.clone(),
        written_at_ms: version.written_at_ms,
        expires_at_ms: version.expires_at_ms,
        ..BackupVersion::default()
    });
    let expiry = expiry.map(|expiry| to_message(expiry, Some(Part::End(true))));
    let fields = version.fields.iter().cloned();
    let fields = fields.map(|field| {
        to_message(
            field.version.unwrap_or_default(),
            Some(Part::Field(field.name)),
        )
    });
    expiry.into_iter().chain(fields).collect()
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::admin::v1::BackupField;

    use super::*;

    #[test]
    fn map_is_sent_as_its_expiry_and_fields_and_never_as_json() {
        let value = |value: &'static str| BackupVersion {
            value: value.into(),
            ..BackupVersion::default()
        };
        let fields = vec![BackupField {
            name: "a".into(),
            version: Some(value("1")),
        }];
        let map = BackupVersion {
            fields,
            expires_at_ms: 9,
            ..value(r#"{"a":"1"}"#)
        };
        let sent = restore_versions(&"k".into(), &map).into_iter();
        let take_part = |message: RestoreVersion| {
            let mut version = message.version.unwrap();
            (version.part.take(), version)
        };
        let sent: Vec<_> = sent.map(take_part).collect();
        let expiry = BackupVersion {
            expires_at_ms: 9,
            ..value("")
        };
        assert_eq!(
            sent,
            [
                (Some(Part::End(true)), expiry),
                (Some(Part::Field("a".into())), value("1"))
            ]
        );
        assert_eq!(
            restore_versions(&"k".into(), &value("1"))[0].version,
            Some(value("1"))
        );
    }
}
