//! Commands that add, remove and list subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use meridian_core::catalog::users::Right;
use meridian_proto::peer::v1::SubscribedRequest;

use super::rights;
use super::subscribed::{Listener, Subscribed};
use crate::channels::Topic;
use crate::limits::{BATCH_OPERATIONS_MAX, PATTERNS_MAX, SUBSCRIPTIONS_MAX};
use crate::redis::about;
use crate::redis::arguments::is;
use crate::redis::commands::{Alone, Does, Listens, Spec, Tells, Words};
use crate::redis::reply::{Protocol, Reply};
use crate::redis::session::Session;

impl Session {
    /// Returns whether the connection is restricted to subscription commands. This applies to a
    /// RESP2 connection with subscriptions, because its client could not distinguish replies from
    /// messages.
    pub(in crate::redis) fn only_listens(&self) -> bool {
        self.subscribed.is_some() && self.protocol == Protocol::Resp2
    }

    pub(in crate::redis) fn check_mode(&self, spec: &Spec) -> Result<(), Reply> {
        let is_for_listeners = matches!(
            spec.does,
            Does::Listens(..) | Does::Tells(Tells::Ping) | Does::Alone(Alone::Quit | Alone::Reset)
        );
        if is_for_listeners || !self.only_listens() {
            return Ok(());
        }
        Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            spec.name
        )))
    }

    /// Subscribes to or unsubscribes from the names in `args`. Sends one confirmation per name, or
    /// rejects the entire command.
    pub(in crate::redis) fn listen(
        &mut self,
        listens: Listens,
        topic: Topic,
        words: &[Bytes],
    ) -> Result<(), Reply> {
        let mut own = self
            .subscribed
            .take()
            .unwrap_or_else(|| self.without_subscriptions());
        let (kind, names) = (
            Bytes::from(Words(words).at(0).to_ascii_lowercase()),
            Words(words).from(1),
        );
        let confirm = |name, count: usize| {
            self.say(&Reply::Push(vec![
                Reply::Bulk(kind.clone()),
                name,
                Reply::count(count),
            ]));
        };
        let mut done = Ok(());
        match listens {
            Listens::Begin => done = self.subscribe(&mut own, topic, names, confirm),
            Listens::End => unsubscribe(&mut own, topic, names, confirm),
        }
        self.subscribed = Some(own).filter(|own| !own.names.is_empty());
        done
    }

    fn without_subscriptions(&self) -> Subscribed {
        let listener = Listener {
            shared: Arc::clone(&self.door.service.calls.shared),
            out: Arc::clone(&self.out),
            login: Mutex::new((self.bearer.clone(), self.protocol)),
        };
        Subscribed {
            id: self.id,
            names: BTreeMap::new(),
            listener: Arc::new(listener),
        }
    }

    fn subscribe(
        &self,
        own: &mut Subscribed,
        topic: Topic,
        names: &[Bytes],
        confirm: impl Fn(Reply, usize),
    ) -> Result<(), Reply> {
        self.may_listen_to_all(topic, names)?;
        let mut all = own.listener.shared.channels.subscriptions_mut();
        if !all.has_room(topic, names) {
            return Err(Reply::error(format!(
                "ERR this would exceed the node's limit of {SUBSCRIPTIONS_MAX} subscriptions or {PATTERNS_MAX} patterns; no \
                 subscription was added"
            )));
        }
        for name in names.iter().map(|name| Bytes::copy_from_slice(name)) {
            all.add(topic, name.clone(), own.id, own.listener.clone());
            own.names.insert((topic, name.clone()), self.database);
            confirm(Reply::Bulk(name), own.names.len());
        }
        Ok(())
    }

    fn may_listen_to_all(&self, topic: Topic, names: &[Bytes]) -> Result<(), Reply> {
        rights::check_offered(&self.door.service)?;
        names
            .iter()
            .try_for_each(|name| self.may_listen(self.database, topic, name))
    }

    fn may_listen(&self, database: usize, topic: Topic, name: &[u8]) -> Result<(), Reply> {
        let keyspace = self.door.keyspace(database).unwrap_or_default();
        rights::judge(
            &self.door.service,
            keyspace,
            &self.bearer.rights(),
            Right::Read,
            topic,
            name,
        )
    }

    /// Closes the connection with an error if the subscriber has lost its permission, or the node
    /// has left the cluster. Otherwise the client could not distinguish that from a channel without
    /// messages.
    pub(in crate::redis) fn judge_subscriptions(&self) -> ControlFlow<()> {
        if let Some(reason) = self.door.service.calls.shared.withheld() {
            self.say(&Reply::error(format!("UNAVAILABLE {reason}")));
            return ControlFlow::Break(());
        }
        for ((topic, name), database) in self.subscribed.iter().flat_map(|own| &own.names) {
            if let Err(refusal) = self.may_listen(*database, *topic, name) {
                self.say(&refusal);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Passes the session's current user and protocol version to its listener, which uses them to
    /// authorize and encode messages.
    pub(in crate::redis) fn follow_login(&self) {
        if let Some(own) = &self.subscribed {
            *own.listener.login() = (self.bearer.clone(), self.protocol);
        }
    }

    /// Handles `PUBSUB CHANNELS [pattern] | NUMSUB [channel …] | NUMPAT`.
    pub(in crate::redis) async fn pubsub(&self, words: &[Bytes]) -> Result<Reply, Reply> {
        let (part, all) = (Words(words).at(1), Bytes::from_static(b"*"));
        match Words(words).from(2) {
            [] if is(part, "NUMPAT") => {
                Ok(Reply::count(self.names(Topic::Pattern, all).await?.len()))
            }
            given @ ([] | [_]) if is(part, "CHANNELS") => {
                let matching = given.first().cloned().unwrap_or(all);
                self.names(Topic::Channel, matching).await.map(Reply::List)
            }
            names if is(part, "NUMSUB") => self.subscribers(names).await,
            _ => Err(about::no_such_part("pubsub", part, &["channels", "numpat"])),
        }
    }

    async fn names(&self, topic: Topic, matching: Bytes) -> Result<Vec<Reply>, Reply> {
        self.may_listen_to_all(Topic::Pattern, std::slice::from_ref(&matching))?;
        let asked = SubscribedRequest {
            patterns: topic == Topic::Pattern,
            names: Vec::new(),
            matching,
        };
        Ok(self
            .of_all_nodes(asked)
            .await
            .into_keys()
            .map(Reply::Bulk)
            .collect())
    }

    async fn subscribers(&self, names: &[Bytes]) -> Result<Reply, Reply> {
        if names.len() > BATCH_OPERATIONS_MAX {
            return Err(Reply::error(format!(
                "ERR cannot count the subscribers of more than {BATCH_OPERATIONS_MAX} channels in one command"
            )));
        }
        self.may_listen_to_all(Topic::Channel, names)?;
        let once: BTreeSet<Bytes> = names.iter().cloned().collect();
        let asked = SubscribedRequest {
            names: once.into_iter().collect(),
            ..SubscribedRequest::default()
        };
        let counts = self.of_all_nodes(asked).await;
        let told = |name: &Bytes| {
            [
                Reply::Bulk(name.clone()),
                Reply::count(counts.get(name).copied().unwrap_or(0)),
            ]
        };
        Ok(Reply::List(names.iter().flat_map(told).collect()))
    }

    /// Returns the number of subscribers per channel or pattern, summed over all nodes that a
    /// message would currently reach.
    async fn of_all_nodes(&self, asked: SubscribedRequest) -> BTreeMap<Bytes, u64> {
        let (calls, asked) = (&self.door.service.calls, &asked);
        let others = calls
            .links
            .ask_all(self.door.patience, |mut peer| async move {
                peer.subscribed(asked.clone()).await
            });
        let others = others
            .await
            .into_values()
            .flat_map(|told| told.subscriptions);
        let mut counts = BTreeMap::new();
        for one in others.chain(calls.shared.channels.subscriptions().list(asked)) {
            *counts.entry(one.name).or_default() += one.subscribers;
        }
        counts
    }
}

/// Removes the subscriptions to `names`, or all subscriptions of the kind `topic` if `names` is
/// empty.
fn unsubscribe(
    own: &mut Subscribed,
    topic: Topic,
    names: &[Bytes],
    confirm: impl Fn(Reply, usize),
) {
    let mut ending: Vec<_> = names.iter().map(|name| (topic, name.clone())).collect();
    if names.is_empty() {
        ending.extend(own.names.keys().filter(|(of, _)| *of == topic).cloned());
    }
    if ending.is_empty() {
        confirm(Reply::Nothing, own.names.len());
    }
    for name in ending {
        own.listener
            .shared
            .channels
            .subscriptions_mut()
            .remove(&name, own.id);
        own.names.remove(&name);
        confirm(Reply::Bulk(name.1), own.names.len());
    }
}
