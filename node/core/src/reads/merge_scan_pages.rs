//! Merges the scan pages of a keyspace's shards into one sorted page.

use std::cmp::Ordering;

use bytes::Bytes;
use meridian_causal::SiblingSet;

use crate::store::keys::successor;

/// One shard's page of a scan: its keys in order, and whether more keys may follow.
pub type ShardPage = (Vec<(Bytes, SiblingSet)>, bool);

/// Merges one page per shard into a sorted page of at most `limit` keys. All input pages must start
/// at the same key. Also returns the key at which the next page starts, if there is one.
///
/// A shard that has more keys is known only up to the last key of its page. Later keys from other
/// shards are left for the next page, because the keys in between would otherwise be skipped. A
/// page that reports more keys must contain at least one. An empty page is treated as the end of
/// its shard.
pub fn merge_pages(
    pages: Vec<ShardPage>,
    limit: usize,
) -> (Vec<(Bytes, SiblingSet)>, Option<Bytes>) {
    merge_in_order(pages, limit, ScanOrder::Ascending)
}

/// The order of a scan's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanOrder {
    /// The next page starts at a later key.
    Ascending,
    /// The next page ends before an earlier key.
    Descending,
}

impl ScanOrder {
    /// Returns `Less` if a scan returns `one` before `other`.
    pub fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Ascending => one.cmp(other),
            Self::Descending => other.cmp(one),
        }
    }

    /// Returns the bound of the page that follows `key`: its inclusive start, or if descending, its exclusive end.
    pub fn bound_after(self, key: &Bytes) -> Bytes {
        match self {
            Self::Ascending => successor(key).into(),
            Self::Descending => key.clone(),
        }
    }

    /// Returns the bound of the page that begins with `key`.
    pub fn bound_at(self, key: &Bytes) -> Bytes {
        match self {
            Self::Ascending => key.clone(),
            Self::Descending => successor(key).into(),
        }
    }
}

/// Like [`merge_pages`], in either order.
pub fn merge_in_order(
    pages: Vec<ShardPage>,
    limit: usize,
    order: ScanOrder,
) -> (Vec<(Bytes, SiblingSet)>, Option<Bytes>) {
    let unfinished_ends = pages
        .iter()
        .filter(|(_, more)| *more)
        .filter_map(|(keys, _)| keys.last());
    let horizon = unfinished_ends
        .map(|(key, _)| key.clone())
        .min_by(|a, b| order.compare(a, b));
    let mut keys: Vec<_> = pages.into_iter().flat_map(|(keys, _)| keys).collect();
    keys.sort_by(|(a, _), (b, _)| order.compare(a, b));
    // The same directory can appear in the pages of several shards.
    keys.dedup_by(|(a, _), (b, _)| a == b);

    let known = keys.partition_point(|(key, _)| {
        horizon
            .as_ref()
            .is_none_or(|horizon| order.compare(key, horizon).is_le())
    });
    let page_len = known.min(limit.max(1));
    let more = horizon.is_some() || keys.len() > page_len;
    keys.truncate(page_len);
    let next = keys
        .last()
        .filter(|_| more)
        .map(|(last, _)| order.bound_after(last));
    (keys, next)
}

/// Adjusts a merged page of a directory listing. One shard may have ended its page at a deleted key in a
/// directory that another has listed, and the next page must not list that directory again.
pub fn skip_listed_directories(keys: &mut Vec<(Bytes, SiblingSet)>, next: &mut Option<Bytes>) {
    keys.dedup_by(|(key, _), (dir, set)| set.is_empty() && key.starts_with(dir));
    if let Some(next) = next
        && let Some((last, _)) = keys.last()
    {
        *next = successor(last).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn page(keys: &[&'static str], more: bool) -> ShardPage {
        (
            keys.iter()
                .map(|key| (Bytes::from_static(key.as_bytes()), SiblingSet::new()))
                .collect(),
            more,
        )
    }

    fn merged(pages: Vec<ShardPage>, limit: usize) -> (Vec<String>, Option<String>) {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let (keys, next) = merge_pages(pages, limit);
        (
            keys.iter().map(|(key, _)| text(key)).collect(),
            next.as_ref().map(text),
        )
    }

    #[test]
    fn keys_beyond_an_unfinished_page_are_deferred() {
        let (keys, next) = merged(vec![page(&["a", "c"], true), page(&["b", "d"], false)], 10);
        assert_eq!(keys, ["a", "b", "c"]);
        assert_eq!(next.as_deref(), Some("c\0"));
    }

    #[test]
    fn listing_continues_after_a_directory_in_which_another_shard_has_stopped() {
        let deleted = crate::reads::scan::as_deleted(&SiblingSet::new());
        let stopped = (vec![(Bytes::from("d/5"), deleted)], true);
        for (other, expected) in [("d/", "d/\0"), ("e/", "d/5\0")] {
            let (mut keys, mut next) = merge_pages(vec![stopped.clone(), page(&[other], false)], 9);
            skip_listed_directories(&mut keys, &mut next);
            assert_eq!((keys.len(), next), (1, Some(expected.into())));
        }
    }

    #[test]
    fn finished_pages_within_the_limit_have_no_next_key() {
        let (keys, next) = merged(
            vec![page(&["b"], false), page(&["a"], false), page(&[], false)],
            2,
        );
        assert_eq!((keys, next), (vec!["a".to_owned(), "b".to_owned()], None));
    }

    #[test]
    fn limit_truncates_the_page_and_sets_the_next_key() {
        let (keys, next) = merged(vec![page(&["a", "c"], false), page(&["b"], false)], 2);
        assert_eq!(
            (keys, next.as_deref()),
            (vec!["a".to_owned(), "b".to_owned()], Some("b\0"))
        );
    }

    #[test]
    fn empty_page_that_reports_more_does_not_block_other_shards() {
        let (keys, next) = merged(vec![page(&[], true), page(&["b"], false)], 5);
        assert_eq!((keys, next), (vec!["b".to_owned()], None));
    }

    /// Returns a page of at most `size` of a shard's keys, starting at `from`.
    fn shard_page(shard: &[u16], from: &Bytes, size: usize) -> ShardPage {
        let all: Vec<_> = shard
            .iter()
            .map(|key| {
                (
                    Bytes::copy_from_slice(&key.to_be_bytes()),
                    SiblingSet::new(),
                )
            })
            .filter(|(key, _)| key >= from)
            .collect();
        let more = all.len() > size;
        (all.into_iter().take(size).collect(), more)
    }

    proptest! {
        #[test]
        fn paging_returns_every_key_once_and_in_order(
            keys in prop::collection::btree_set(any::<u16>(), 0..60),
            shards in 1..5_usize, size in 1..6_usize, limit in 1..9_usize,
        ) {
            let mut held = vec![Vec::new(); shards];
            for key in &keys {
                held[usize::from(*key) % shards].push(*key);
            }
            let mut seen = Vec::new();
            let mut from = Some(Bytes::new());
            while let Some(start) = from {
                let pages = held.iter().map(|shard| shard_page(shard, &start, size)).collect();
                let (page, next) = merge_pages(pages, limit);
                prop_assert!(page.len() <= limit);
                seen.extend(page.iter().map(|(key, _)| u16::from_be_bytes(key[..].try_into().unwrap())));
                from = next;
            }
            prop_assert_eq!(seen, keys.into_iter().collect::<Vec<_>>());
        }
    }
}
