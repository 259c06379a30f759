//! Divides the page of a scan among the shards, so that its cost does not grow with their number.

use bytes::Bytes;
use meridian_core::reads::merge_scan_pages::{ScanOrder, ShardPage};

/// Returns the number of keys to request from each shard: the mean, and three standard deviations.
pub(super) fn keys_per_shard(limit: usize, shards: u16) -> usize {
    let mean = limit.div_ceil(shards.max(1).into());
    limit.min(mean + 3 * mean.isqrt() + 2)
}

/// Returns the shards that may have more than their `share` of the first `limit` keys, as with hash tags.
pub(super) fn exhausted_shards(
    pages: &[&ShardPage],
    share: usize,
    limit: usize,
    order: ScanOrder,
) -> Vec<u16> {
    let mut keys: Vec<&Bytes> = pages
        .iter()
        .flat_map(|(keys, _)| keys)
        .map(|(key, _)| key)
        .collect();
    let page_end = (keys.len() >= limit).then(|| {
        *keys
            .select_nth_unstable_by(limit.saturating_sub(1), |a, b| order.compare(a, b))
            .1
    });

    let is_exhausted = |(keys, more): &ShardPage| {
        *more
            && keys.len() >= share
            && keys.last().is_some_and(|(last, _)| {
                page_end.is_none_or(|end| order.compare(last, end).is_lt())
            })
    };
    (0..)
        .zip(pages)
        .filter_map(|(shard, page)| is_exhausted(page).then_some(shard))
        .collect()
}

#[cfg(test)]
mod tests {
    use meridian_causal::SiblingSet;

    use super::*;

    fn page(keys: &str, more: bool) -> ShardPage {
        (
            keys.bytes()
                .map(|key| (vec![key].into(), SiblingSet::new()))
                .collect(),
            more,
        )
    }

    #[test]
    fn many_shards_read_less_than_two_pages_together() {
        assert!(45 * keys_per_shard(1000, 45) < 2000);
        assert_eq!([keys_per_shard(1000, 1), keys_per_shard(1, 256)], [1000, 1]);
    }

    #[test]
    fn only_a_shard_whose_share_ends_inside_the_page_is_read_again() {
        let pages = [
            &page("ab", true),
            &page("cz", true),
            &page("de", false),
            &page("0", true),
        ];
        assert_eq!(
            exhausted_shards(&pages, 2, 3, ScanOrder::Ascending),
            [0_u16; 0]
        );
        assert_eq!(exhausted_shards(&pages, 2, 6, ScanOrder::Ascending), [0]);
        assert_eq!(exhausted_shards(&pages, 2, 9, ScanOrder::Ascending), [0, 1]);
    }
}
