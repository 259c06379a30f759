//! Backup ids. An id is the backup's start time in UTC.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use time::{Date, Month, OffsetDateTime, Time};

/// The last second of the year 9999, which is the latest time that an id can represent.
const SECONDS_MAX: u64 = 253_402_300_799;

/// The id of a backup: its start time, formatted as `20261222T013000Z`. Ids sort chronologically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BackupId {
    seconds: u64,
}

/// The error returned for a string that is not a valid backup id.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{0:?} is not a valid backup id; ids have the form 20261222T013000Z (see `kv backup list DEST`)"
)]
pub struct InvalidBackupId(String);

impl BackupId {
    /// Returns the id of a backup that starts at `ms`, in Unix milliseconds.
    pub fn from_ms(ms: u64) -> Self {
        Self {
            seconds: (ms / 1_000).min(SECONDS_MAX),
        }
    }

    /// Returns the id one second later, for use when this id is already taken.
    #[must_use]
    pub fn next(self) -> Self {
        Self::from_ms((self.seconds + 1) * 1_000)
    }

    /// Returns the backup's start time in Unix milliseconds.
    pub const fn started_ms(self) -> u64 {
        self.seconds * 1_000
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = i64::try_from(self.seconds).map_err(|_large| fmt::Error)?;
        let at = OffsetDateTime::from_unix_timestamp(seconds).map_err(|_range| fmt::Error)?;
        let (year, month, day) = at.to_calendar_date();
        let (hour, minute, second) = at.to_hms();
        let month = u8::from(month);
        write!(
            f,
            "{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z"
        )
    }
}

impl FromStr for BackupId {
    type Err = InvalidBackupId;

    fn from_str(text: &str) -> Result<Self, InvalidBackupId> {
        let id = parse(text).filter(|id| id.to_string() == text);
        id.ok_or_else(|| InvalidBackupId(text.to_owned()))
    }
}

fn parse(text: &str) -> Option<BackupId> {
    let number = |from: usize, to: usize| text.get(from..to)?.parse::<u16>().ok();
    let two_digits = |from| u8::try_from(number(from, from + 2)?).ok();
    let month = Month::try_from(two_digits(4)?).ok()?;
    let date = Date::from_calendar_date(number(0, 4)?.into(), month, two_digits(6)?).ok()?;
    let time = Time::from_hms(two_digits(9)?, two_digits(11)?, two_digits(13)?).ok()?;
    let seconds = date.with_time(time).assume_utc().unix_timestamp();
    Some(BackupId {
        seconds: u64::try_from(seconds).ok()?,
    })
}

impl TryFrom<String> for BackupId {
    type Error = InvalidBackupId;

    fn try_from(text: String) -> Result<Self, InvalidBackupId> {
        text.parse()
    }
}

impl From<BackupId> for String {
    fn from(id: BackupId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_the_formatted_time_and_sorts_chronologically() {
        let id = BackupId::from_ms(1_798_075_800_999);
        assert_eq!(id.to_string(), "20261224T013000Z");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.started_ms(), 1_798_075_800_000);
        assert!(id.next() > id && id.next().to_string() > id.to_string());
        assert_eq!(BackupId::from_ms(u64::MAX).to_string(), "99991231T235959Z");
        assert_eq!(
            BackupId::from_ms(u64::MAX).next(),
            BackupId::from_ms(u64::MAX)
        );
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "latest",
            "20261324T013000Z",
            "20260230T013000Z",
            "20261224T013000",
            "20261224T013000Zx",
            "20261224 013000Z",
            "+0261224T013000Z",
            "19691224T013000Z",
        ] {
            assert!(text.parse::<BackupId>().is_err(), "{text:?}");
        }
    }
}
