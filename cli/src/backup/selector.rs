//! The value of `--at`, which selects a backup by its id or by a time.

use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use meridian_backup::{BackupId, KeyspaceManifest};

use crate::{json, parse};

/// Selects one backup in a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupSelector {
    Id(BackupId),
    /// The newest backup that has no write from after this time, in Unix milliseconds.
    Before(u64),
}

impl BackupSelector {
    /// Returns how much earlier than the requested time the backup of `keyspace` was taken.
    pub(super) fn gap(self, keyspace: &KeyspaceManifest) -> Option<Duration> {
        match self {
            Self::Id(_) => None,
            Self::Before(time_ms) => Some(Duration::from_millis(
                time_ms.saturating_sub(keyspace.cut_time_ms),
            )),
        }
    }
}

impl FromStr for BackupSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let selector = text
            .parse()
            .ok()
            .map(Self::Id)
            .or_else(|| parse_time_ms(text).map(Self::Before));
        selector.ok_or_else(|| {
            "not a valid backup id or time. An id has the form 20261222T013000Z (see `kv backup list DEST`). A time needs its time \
             zone, as in 2026-12-22T14:05:00Z or 2026-12-22T15:05:00+01:00"
                .to_owned()
        })
    }
}

/// Parses an RFC 3339 time.
fn parse_time_ms(text: &str) -> Option<u64> {
    let (local, offset) = text.split_at_checked(text.rfind(['Z', '+', '-'])?)?;
    // The parser accepts a `Z` of its own, which would contradict the offset.
    let local = Some(local).filter(|local| !local.ends_with('Z'))?;
    let local = humantime::parse_rfc3339_weak(local)
        .ok()?
        .duration_since(UNIX_EPOCH)
        .ok()?;
    json::millis(local).checked_add_signed(-parse::utc_offset_ms(offset).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_with_a_zone_is_parsed_and_differs_from_an_id() {
        let before = Ok(BackupSelector::Before(90_000_500));
        for text in [
            "1970-01-02T01:00:00.5Z",
            "1970-01-02 03:00:00.5+02:00",
            "1970-01-01T23:30:00.500-01:30",
        ] {
            assert_eq!(text.parse(), before, "{text}");
        }
        assert_eq!(
            "19700102T010000Z".parse(),
            Ok(BackupSelector::Id(BackupId::from_ms(90_000_000)))
        );
    }

    #[test]
    fn time_without_a_zone_or_a_time_of_day_is_rejected() {
        for text in [
            "2026-12-22T14:05:00",
            "2026-12-22",
            "14:05Z",
            "2026-12-22T14:05:00Z+01:00",
            "yesterday",
            "",
        ] {
            assert!(text.parse::<BackupSelector>().is_err(), "{text}");
        }
    }
}
