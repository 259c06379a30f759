//! The latest slow requests of this node.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use az::SaturatingAs;
use meridian_proto::admin::v1::{ReportedKey, SlowRequest};
use meridian_proto::peer::v1::SlowLogRequest;
use parking_lot::Mutex;

use crate::limits::SLOW_REQUESTS_MAX;

/// A bounded log. When it is full, the keyspace with the most entries loses its oldest, so one overloaded
/// keyspace cannot displace the others.
#[derive(Debug)]
pub struct SlowLog {
    /// No shorter request is logged.
    pub threshold: Duration,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    by_keyspace: BTreeMap<String, VecDeque<SlowRequest>>,
    next_id: u64,
}

impl SlowLog {
    pub(super) fn new(threshold: Duration) -> Self {
        Self {
            threshold,
            entries: Mutex::default(),
        }
    }

    pub(super) fn push(&self, mut request: SlowRequest) {
        let Entries {
            by_keyspace,
            next_id,
        } = &mut *self.entries.lock();
        request.id = *next_id;
        *next_id += 1;

        if by_keyspace.values().map(VecDeque::len).sum::<usize>() >= SLOW_REQUESTS_MAX
            && let Some(longest) = by_keyspace
                .values_mut()
                .max_by_key(|requests| requests.len())
        {
            longest.pop_front();
            by_keyspace.retain(|_, requests| !requests.is_empty());
        }
        by_keyspace
            .entry(request.keyspace.clone())
            .or_default()
            .push_back(request);
    }

    /// Returns the matching requests, the latest first.
    pub fn select(&self, request: SlowLogRequest) -> Vec<SlowRequest> {
        let query = request.query.unwrap_or_default();
        let matches = |entry: &&SlowRequest| {
            let user = entry.client.as_ref().map(|client| &client.user);
            (query.keyspace.is_empty() || query.keyspace == entry.keyspace)
                && (query.trace_id.is_empty() || query.trace_id == entry.trace_id)
                && (request.user.is_none() || request.user.as_ref() == user)
        };

        let entries = self.entries.lock();
        let mut found: Vec<_> = entries
            .by_keyspace
            .values()
            .flatten()
            .filter(matches)
            .collect();
        found.sort_by_key(|entry| std::cmp::Reverse(entry.id));
        found
            .into_iter()
            .take(query.limit.saturating_as())
            .cloned()
            .collect()
    }

    /// Forgets the requests of deleted keyspaces. The users of a new keyspace with the same name must not see their keys.
    pub(crate) fn retain_keyspaces(&self, is_kept: impl Fn(&str) -> bool) {
        self.entries
            .lock()
            .by_keyspace
            .retain(|name, _| is_kept(name));
    }

    /// Forgets the requests of a keyspace whose key `is_erased`.
    pub(super) fn forget_keys(&self, keyspace: &str, is_erased: impl Fn(&ReportedKey) -> bool) {
        if let Some(requests) = self.entries.lock().by_keyspace.get_mut(keyspace) {
            requests.retain(|request| !request.key.as_ref().is_some_and(&is_erased));
        }
    }

    pub fn clear(&self) {
        self.entries.lock().by_keyspace.clear();
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::admin::v1 as pb;

    use super::*;

    #[test]
    fn overloaded_keyspace_does_not_displace_the_entries_of_another() {
        let log = SlowLog::new(Duration::ZERO);
        for keyspace in std::iter::once("orders").chain(std::iter::repeat_n("logs", 3000)) {
            log.push(SlowRequest {
                keyspace: keyspace.to_owned(),
                ..SlowRequest::default()
            });
        }

        let query = Some(pb::SlowLogRequest {
            limit: u32::MAX,
            ..Default::default()
        });
        let all = log.select(SlowLogRequest {
            query,
            ..Default::default()
        });
        assert_eq!((all.len(), all[0].id), (SLOW_REQUESTS_MAX, 3000));
        assert_eq!(all.last().unwrap().keyspace, "orders");
    }
}
