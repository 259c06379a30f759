//! Selects the keys that a restore covers.

use bytes::Bytes;

use crate::app::{arg_bytes, optional_bytes};
use crate::args::RestoreArgs;

/// The keys with `--prefix` and without any `--exclude-prefix`. The default selects all keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyFilter {
    pub(crate) prefix: Bytes,
    excluded: Vec<Bytes>,
}

impl KeyFilter {
    pub(crate) fn of(args: &RestoreArgs) -> Self {
        Self {
            prefix: optional_bytes(args.prefix.as_ref()),
            excluded: args
                .exclude_prefix
                .iter()
                .map(|prefix| arg_bytes(prefix))
                .collect(),
        }
    }

    pub(crate) fn selects(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && !self.excluded.iter().any(|prefix| key.starts_with(prefix))
    }
}
