//! Batches of pipelined fast-path commands, whose operations are sent to the service together.

use super::simple::Says;
use crate::service::Single;

/// Operations that can be executed concurrently, each with the format of its reply.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) singles: Vec<Single>,
    pub(super) says: Vec<Says>,
}

impl Batch {
    /// Returns whether `next` has to wait until this batch is complete.
    ///
    /// The service preserves order only between writes to the same key. Any other pair of
    /// operations conflicts if both may access the same key and at least one is a write.
    pub(super) fn precedes(&self, next: &Single) -> bool {
        let is_plain = |single: &Single| single.writes() && single.key().is_some();
        let touches = |single: &Single| match (single.key(), next.key()) {
            (Some(one), Some(other)) => one == other,
            // The keys of a transaction are not known here, so it may access any key.
            (None, _) | (_, None) => true,
        };
        let waits = |before: &Single| {
            let is_ordered = is_plain(before) && is_plain(next);
            let is_free = !before.writes() && !next.writes();
            !is_ordered && !is_free && touches(before)
        };
        self.singles.iter().any(waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_proto::kv::v1 as kv;

    fn batch(singles: Vec<Single>) -> Batch {
        Batch {
            singles,
            says: Vec::new(),
        }
    }

    fn get(key: &'static str) -> Single {
        Single::Get(kv::Get {
            key: key.into(),
            ..kv::Get::default()
        })
    }

    fn put(key: &'static str) -> Single {
        Single::Put(kv::Put {
            key: key.into(),
            ..kv::Put::default()
        })
    }

    #[test]
    fn a_read_waits_for_the_write_before_it_and_a_write_for_the_read() {
        assert!(batch(vec![put("a")]).precedes(&get("a")));
        assert!(batch(vec![put("b"), get("a")]).precedes(&put("a")));
        assert!(batch(vec![put("a")]).precedes(&Single::Transact(kv::Transact::default())));
    }

    #[test]
    fn writes_of_one_key_and_all_on_others_go_together() {
        assert!(!batch(vec![put("a")]).precedes(&put("a")));
        assert!(!batch(vec![get("a"), get("b")]).precedes(&get("a")));
        assert!(!batch(vec![put("a"), get("b")]).precedes(&put("c")));
    }
}
