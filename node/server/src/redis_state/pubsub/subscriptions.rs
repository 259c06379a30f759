//! The registry of this node's subscriptions to channels and patterns.
//!
//! Invariant: a channel or pattern has an entry if and only if it has at least one subscriber.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_proto::peer::v1::{Published, SubscribedRequest, Subscription};

use crate::limits::{PATTERNS_MAX, SUBSCRIPTIONS_MAX};
use crate::redis_state::glob;

/// Whether a subscription names a single channel or a glob pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKind {
    /// One channel, by its exact name.
    Channel,
    /// Every channel that matches a glob pattern.
    Pattern,
}

/// A connection that receives published messages.
pub trait Subscriber: Debug + Send + Sync {
    /// Passes `message` to the subscriber, with the pattern that matched it, if any. Must not
    /// block.
    fn receive(&self, pattern: Option<&Bytes>, message: &Published);
}

/// The starts of the channels and patterns with which Redis clients subscribe to keyspace notifications.
const NOTIFICATION_PREFIXES: [&[u8]; 3] = [b"__keyspace@", b"__keyevent@", b"__key*"];

/// Returns whether a channel or pattern asks for keyspace notifications.
pub fn is_notification_topic(name: &[u8]) -> bool {
    let mut prefixes = NOTIFICATION_PREFIXES.iter();
    prefixes.any(|prefix| name.starts_with(prefix))
}

type SubscribersById = BTreeMap<u64, Arc<dyn Subscriber>>;

/// The subscribers on this node, by channel and by pattern.
#[derive(Debug, Default)]
pub struct Subscriptions {
    channels: BTreeMap<Bytes, SubscribersById>,
    patterns: BTreeMap<Bytes, SubscribersById>,
    count: usize,
}

impl Subscriptions {
    pub fn has_capacity(&self, kind: TopicKind, names: &[Bytes]) -> bool {
        let is_new =
            |name: &&Bytes| kind == TopicKind::Pattern && !self.patterns.contains_key(*name);
        let patterns = self.patterns.len() + names.iter().filter(is_new).count();
        self.count + names.len() <= SUBSCRIPTIONS_MAX && patterns <= PATTERNS_MAX
    }

    pub fn add(&mut self, kind: TopicKind, name: Bytes, id: u64, subscriber: Arc<dyn Subscriber>) {
        let previous = self
            .topics_mut(kind)
            .entry(name)
            .or_default()
            .insert(id, subscriber);
        self.count += usize::from(previous.is_none());
    }

    pub fn remove(&mut self, (kind, name): &(TopicKind, Bytes), id: u64) {
        let names = self.topics_mut(*kind);
        let removed = names
            .get_mut(name)
            .and_then(|subscribers| subscribers.remove(&id));
        if names.get(name).is_some_and(SubscribersById::is_empty) {
            names.remove(name);
        }
        self.count -= usize::from(removed.is_some());
    }

    pub fn deliver(&self, message: &Published) {
        for (pattern, subscribers) in self.matching(&message.channel) {
            for subscriber in subscribers.values() {
                subscriber.receive(pattern, message);
            }
        }
    }

    /// Returns the number of subscriptions that a message on `channel` would be delivered to.
    pub fn count_matching(&self, channel: &Bytes) -> usize {
        self.matching(channel)
            .map(|(_, subscribers)| subscribers.len())
            .sum()
    }

    pub fn list(&self, request: &SubscribedRequest) -> Vec<Subscription> {
        let names = if request.patterns {
            &self.patterns
        } else {
            &self.channels
        };
        let to_wire = |(name, subscribers): (&Bytes, &SubscribersById)| Subscription {
            name: name.clone(),
            subscribers: subscribers.len().saturating_as::<u64>(),
        };
        if request.names.is_empty() {
            let selected = names
                .iter()
                .filter(|(name, _)| glob::matches(&request.matching, name));
            return selected.map(to_wire).collect();
        }
        let selected = request
            .names
            .iter()
            .filter_map(|name| names.get_key_value(name));
        selected.map(to_wire).collect()
    }

    /// Returns whether a client waits for keyspace notifications, which are never sent.
    pub(crate) fn has_notification_topic(&self) -> bool {
        let has_any = |names: &BTreeMap<Bytes, SubscribersById>| {
            let candidates =
                names.range(Bytes::from_static(b"__key")..Bytes::from_static(b"__kez"));
            candidates
                .into_iter()
                .any(|(name, _)| is_notification_topic(name))
        };
        has_any(&self.channels) || has_any(&self.patterns)
    }

    /// Returns the number of channels and the number of patterns that have subscribers.
    pub fn topic_counts(&self) -> (usize, usize) {
        (self.channels.len(), self.patterns.len())
    }

    fn matching<'a>(
        &'a self,
        channel: &'a Bytes,
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a SubscribersById)> {
        let exact = self
            .channels
            .get(channel)
            .map(|subscribers| (None, subscribers));
        let patterns = self
            .patterns
            .iter()
            .filter(|(glob, _)| glob::matches(glob, channel));
        exact
            .into_iter()
            .chain(patterns.map(|(glob, subscribers)| (Some(glob), subscribers)))
    }

    const fn topics_mut(&mut self, kind: TopicKind) -> &mut BTreeMap<Bytes, SubscribersById> {
        match kind {
            TopicKind::Channel => &mut self.channels,
            TopicKind::Pattern => &mut self.patterns,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Subscriber for () {
        fn receive(&self, _: Option<&Bytes>, _: &Published) {}
    }

    #[test]
    fn duplicate_subscription_counts_once_and_is_removed_completely() {
        let mut subscriptions = Subscriptions::default();
        let names = [
            (TopicKind::Channel, "news"),
            (TopicKind::Channel, "news"),
            (TopicKind::Pattern, "n*"),
        ];
        for (kind, name) in names {
            subscriptions.add(kind, name.into(), 1, Arc::new(()));
        }
        assert_eq!(
            ["news", "n", "x"].map(|name| subscriptions.count_matching(&name.into())),
            [2, 1, 0]
        );
        for (kind, name) in names {
            subscriptions.remove(&(kind, name.into()), 1);
        }
        assert_eq!(
            (subscriptions.topic_counts(), subscriptions.count),
            ((0, 0), 0)
        );
    }

    #[test]
    fn patterns_beyond_the_limit_exceed_the_capacity() {
        let names: Vec<Bytes> = (0..=PATTERNS_MAX).map(|n| n.to_string().into()).collect();
        assert!(Subscriptions::default().has_capacity(TopicKind::Channel, &names));
        assert!(!Subscriptions::default().has_capacity(TopicKind::Pattern, &names));
    }
}
