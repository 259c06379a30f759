//! The [`Change`] that a read-modify-write closure returns to `Keyspace::update`, and conversions
//! from strings and bytes into it.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

/// The change that a [`Keyspace::update`](crate::Keyspace::update) closure makes to a key.
///
/// Owned or borrowed strings and bytes convert to [`Change::Put`], and `None` converts to
/// [`Change::Delete`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// Stores this value, which expires when the values that it replaces would have.
    Put(Bytes),
    /// Stores this value, and removes the TTL.
    PutWithoutTtl(Bytes),
    /// Stores this value with a TTL.
    PutFor(Bytes, Duration),
    /// The same as [`Change::Put`].
    PutKeepingTtl(Bytes),
    /// Deletes the key.
    Delete,
    /// Leaves the key unchanged.
    Keep,
}

impl Change {
    /// Returns a change that stores `value` and keeps the expiry time of the key.
    pub fn put_keeping_ttl(value: impl AsRef<[u8]>) -> Self {
        Self::PutKeepingTtl(Bytes::copy_from_slice(value.as_ref()))
    }

    /// Returns a change that stores `value` with a TTL.
    pub fn put_for(value: impl AsRef<[u8]>, ttl: Duration) -> Self {
        Self::PutFor(Bytes::copy_from_slice(value.as_ref()), ttl)
    }
}

macro_rules! put_owned {
    ($($value:ty),*) => {
        $(impl From<$value> for Change {
            fn from(value: $value) -> Self {
                Self::Put(value.into())
            }
        })*
    };
}

macro_rules! put_borrowed {
    ($($value:ty),*) => {
        $(impl From<$value> for Change {
            fn from(value: $value) -> Self {
                Self::Put(Bytes::copy_from_slice(value.as_ref()))
            }
        })*
    };
}

put_owned!(Bytes, Vec<u8>, String);
put_borrowed!(&str, &String, &[u8], &Vec<u8>, &Bytes);

impl From<Cow<'_, str>> for Change {
    fn from(value: Cow<'_, str>) -> Self {
        value.into_owned().into()
    }
}

impl<const BYTES: usize> From<&[u8; BYTES]> for Change {
    fn from(value: &[u8; BYTES]) -> Self {
        value.as_slice().into()
    }
}

/// Converts `None` to [`Change::Delete`].
impl<C: Into<Self>> From<Option<C>> for Change {
    fn from(change: Option<C>) -> Self {
        change.map_or(Self::Delete, Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_and_byte_types_convert_to_the_same_put() {
        let name = String::from("Ada");
        let changes: [Change; 9] = [
            "Ada".into(),
            name.as_str().into(),
            (&name).into(),
            name.as_bytes().into(),
            b"Ada".into(),
            (&name.clone().into_bytes()).into(),
            (&Bytes::from("Ada")).into(),
            Cow::from(&name).into(),
            Some(name).into(),
        ];
        let put = Change::Put("Ada".into());
        assert!(changes.iter().all(|change| *change == put), "{changes:?}");
    }

    #[test]
    fn none_converts_to_delete_and_empty_string_to_put() {
        assert_eq!(Change::from(None::<&str>), Change::Delete);
        assert_eq!(Change::from(Some("")), Change::Put(Bytes::new()));
    }
}
