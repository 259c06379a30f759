//! The registry of this node's subscriptions to channels and patterns.
//!
//! Invariant: a channel or pattern has an entry if and only if it has at least one subscriber.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use meridian_proto::peer::v1::{Published, SubscribedRequest, Subscription};

use crate::limits::{PATTERNS_MAX, SUBSCRIPTIONS_MAX};
use crate::pattern;

/// Whether a subscription names a single channel or a glob pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Channel,
    Pattern,
}

/// A connection that receives published messages.
pub(crate) trait Subscriber: Debug + Send + Sync {
    /// Passes `message` to the subscriber, with the pattern that matched it, if any. Must not
    /// block.
    fn hear(&self, pattern: Option<&Bytes>, message: &Published);
}

type ById = BTreeMap<u64, Arc<dyn Subscriber>>;

/// The subscribers on this node, by channel and by pattern.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    channels: BTreeMap<Bytes, ById>,
    patterns: BTreeMap<Bytes, ById>,
    count: usize,
}

impl Subscriptions {
    pub(crate) fn has_room(&self, topic: Topic, names: &[Bytes]) -> bool {
        let is_new = |name: &&Bytes| topic == Topic::Pattern && !self.patterns.contains_key(*name);
        let patterns = self.patterns.len() + names.iter().filter(is_new).count();
        self.count + names.len() <= SUBSCRIPTIONS_MAX && patterns <= PATTERNS_MAX
    }

    pub(crate) fn add(&mut self, topic: Topic, name: Bytes, id: u64, who: Arc<dyn Subscriber>) {
        let before = self.of(topic).entry(name).or_default().insert(id, who);
        self.count += usize::from(before.is_none());
    }

    pub(crate) fn remove(&mut self, (topic, name): &(Topic, Bytes), id: u64) {
        let names = self.of(*topic);
        let removed = names.get_mut(name).and_then(|all| all.remove(&id));
        if names.get(name).is_some_and(ById::is_empty) {
            names.remove(name);
        }
        self.count -= usize::from(removed.is_some());
    }

    pub(crate) fn deliver(&self, message: &Published) {
        for (pattern, all) in self.matching(&message.channel) {
            for subscriber in all.values() {
                subscriber.hear(pattern, message);
            }
        }
    }

    /// Returns the number of subscriptions that a message on `channel` would be delivered to.
    pub(crate) fn audience(&self, channel: &Bytes) -> usize {
        self.matching(channel).map(|(_, all)| all.len()).sum()
    }

    pub(crate) fn list(&self, asked: &SubscribedRequest) -> Vec<Subscription> {
        let names = if asked.patterns {
            &self.patterns
        } else {
            &self.channels
        };
        let told = |(name, all): (&Bytes, &ById)| Subscription {
            name: name.clone(),
            subscribers: u64::try_from(all.len()).unwrap_or(u64::MAX),
        };
        if asked.names.is_empty() {
            let meant = names
                .iter()
                .filter(|(name, _)| pattern::matches(&asked.matching, name));
            return meant.map(told).collect();
        }
        let meant = asked
            .names
            .iter()
            .filter_map(|name| names.get_key_value(name));
        meant.map(told).collect()
    }

    /// Returns the number of channels and the number of patterns that have subscribers.
    pub(crate) fn names(&self) -> (usize, usize) {
        (self.channels.len(), self.patterns.len())
    }

    fn matching<'a>(
        &'a self,
        channel: &'a Bytes,
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a ById)> {
        let named = self.channels.get(channel).map(|all| (None, all));
        let patterns = self
            .patterns
            .iter()
            .filter(|(one, _)| pattern::matches(one, channel));
        named
            .into_iter()
            .chain(patterns.map(|(one, all)| (Some(one), all)))
    }

    const fn of(&mut self, topic: Topic) -> &mut BTreeMap<Bytes, ById> {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Subscriber for () {
        fn hear(&self, _: Option<&Bytes>, _: &Published) {}
    }

    #[test]
    fn who_subscribes_twice_counts_once_and_leaves_nothing() {
        let mut all = Subscriptions::default();
        let names = [
            (Topic::Channel, "news"),
            (Topic::Channel, "news"),
            (Topic::Pattern, "n*"),
        ];
        for (topic, name) in names {
            all.add(topic, name.into(), 1, Arc::new(()));
        }
        assert_eq!(
            ["news", "n", "x"].map(|name| all.audience(&name.into())),
            [2, 1, 0]
        );
        for (topic, name) in names {
            all.remove(&(topic, name.into()), 1);
        }
        assert_eq!((all.names(), all.count), ((0, 0), 0));
    }

    #[test]
    fn too_many_patterns_find_no_room() {
        let names: Vec<Bytes> = (0..=PATTERNS_MAX).map(|n| n.to_string().into()).collect();
        assert!(Subscriptions::default().has_room(Topic::Channel, &names));
        assert!(!Subscriptions::default().has_room(Topic::Pattern, &names));
    }
}
