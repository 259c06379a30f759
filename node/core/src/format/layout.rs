//! Connects a working type to its layout.

/// Implements `Serialize` and `Deserialize` for `$working` by converting it to and from `$layout`.
macro_rules! encode_as {
    ($working:ty, $layout:ty) => {
        impl serde::Serialize for $working {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                <$layout>::from(self).serialize(serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $working {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <$layout>::deserialize(deserializer).map(Self::from)
            }
        }
    };
}

pub(super) use encode_as;
