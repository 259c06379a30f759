//! Commands that add, remove and list subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use meridian_core::catalog::users::Permission;
use meridian_node_server::limits::{BATCH_OPERATIONS_MAX, PATTERNS_MAX, SUBSCRIPTIONS_MAX};
use meridian_node_server::redis_state::pubsub::{TopicKind, is_notification_topic};
use meridian_node_server::redis_state::rejections::Cause;
use meridian_proto::peer::v1::SubscribedRequest;
use parking_lot::Mutex;

use super::permissions;
use super::subscriptions::{SessionSubscriptions, SubscriberHandle};
use crate::commands::{
    CommandArgs, CommandHandler, CommandSpec, LocalCommand, StandaloneCommand, SubscribeCommand,
};
use crate::connection::session::RedisSession;
use crate::introspection::server_commands;
use crate::protocol::arguments::is_keyword;
use crate::protocol::errors;
use crate::protocol::reply::{Reply, RespVersion};

impl RedisSession {
    /// Returns whether the connection is restricted to subscription commands. This applies to a
    /// RESP2 connection with subscriptions, because its client could not distinguish replies from
    /// messages.
    pub(crate) fn is_in_subscriber_mode(&self) -> bool {
        self.subscriptions.is_some() && self.protocol == RespVersion::Resp2
    }

    pub(crate) fn check_subscriber_mode(&self, spec: &CommandSpec) -> Result<(), Reply> {
        let is_always_allowed = matches!(
            spec.handler,
            CommandHandler::Subscribe(..)
                | CommandHandler::Local(LocalCommand::Ping)
                | CommandHandler::Standalone(StandaloneCommand::Quit | StandaloneCommand::Reset)
        );
        if is_always_allowed || !self.is_in_subscriber_mode() {
            return Ok(());
        }
        Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            spec.name
        )))
    }

    /// Subscribes to or unsubscribes from the channels or patterns in `args`. Sends one
    /// confirmation for each, or rejects the entire command.
    pub(crate) fn change_subscriptions(
        &mut self,
        command: SubscribeCommand,
        topic: TopicKind,
        args: &[Bytes],
    ) -> Result<(), Reply> {
        let mut subscriptions = self
            .subscriptions
            .take()
            .unwrap_or_else(|| self.empty_subscriptions());
        let (kind, names) = (
            Bytes::from(CommandArgs(args).at(0).to_ascii_lowercase()),
            CommandArgs(args).tail(1),
        );
        let confirm = |name, count: usize| {
            self.send_reply(&Reply::Push(vec![
                Reply::Bulk(kind.clone()),
                name,
                Reply::count(count),
            ]));
        };
        let mut result = Ok(());
        match command {
            SubscribeCommand::Add => {
                result = self.subscribe(&mut subscriptions, topic, names, confirm);
                if result.is_ok() && names.iter().any(|name| is_notification_topic(name)) {
                    self.record_rejection(&kind, Cause::NOTIFICATIONS, "");
                }
            }
            SubscribeCommand::Remove => unsubscribe(&mut subscriptions, topic, names, confirm),
        }
        self.subscriptions =
            Some(subscriptions).filter(|subscriptions| !subscriptions.names.is_empty());
        result
    }

    fn empty_subscriptions(&self) -> SessionSubscriptions {
        let listener = SubscriberHandle {
            cluster: Arc::clone(&self.frontend.service.calls.cluster),
            redis: Arc::clone(&self.frontend.redis),
            replies: Arc::clone(&self.replies),
            login: Mutex::new((self.principal.clone(), self.protocol)),
        };
        SessionSubscriptions {
            id: self.id,
            names: BTreeMap::new(),
            listener: Arc::new(listener),
        }
    }

    fn subscribe(
        &self,
        subscriptions: &mut SessionSubscriptions,
        topic: TopicKind,
        names: &[Bytes],
        confirm: impl Fn(Reply, usize),
    ) -> Result<(), Reply> {
        self.authorize_subscriptions(topic, names)?;
        let mut registry = subscriptions.listener.redis.pubsub.subscriptions_mut();
        if !registry.has_capacity(topic, names) {
            return Err(errors::too_large(format!(
                "this would exceed the node's limit of {SUBSCRIPTIONS_MAX} subscriptions or {PATTERNS_MAX} patterns; no \
                 subscription was added"
            )));
        }
        for name in names.iter().map(|name| Bytes::copy_from_slice(name)) {
            registry.add(
                topic,
                name.clone(),
                subscriptions.id,
                subscriptions.listener.clone(),
            );
            subscriptions
                .names
                .insert((topic, name.clone()), self.database);
            confirm(Reply::Bulk(name), subscriptions.names.len());
        }
        Ok(())
    }

    fn authorize_subscriptions(&self, topic: TopicKind, names: &[Bytes]) -> Result<(), Reply> {
        permissions::check_available(&self.frontend.service)?;
        names
            .iter()
            .try_for_each(|name| self.authorize_subscription(self.database, topic, name))
    }

    fn authorize_subscription(
        &self,
        database: usize,
        topic: TopicKind,
        name: &[u8],
    ) -> Result<(), Reply> {
        let keyspace = self.frontend.keyspace(database).unwrap_or_default();
        permissions::authorize(
            &self.frontend.service,
            keyspace,
            &self.principal.permissions(),
            Permission::Read,
            topic,
            name,
        )
    }

    /// Closes the connection with an error if the subscriber has lost its permission, or the node
    /// has left the cluster. Without the error, the client would assume that its channels merely
    /// have no messages.
    pub(crate) fn recheck_subscriptions(&self) -> ControlFlow<()> {
        if let Some(reason) = self.frontend.service.calls.status.store.invalid_reason() {
            self.send_reply(&Reply::error(format!("UNAVAILABLE {reason}")));
            return ControlFlow::Break(());
        }
        for ((topic, name), database) in self
            .subscriptions
            .iter()
            .flat_map(|subscriptions| &subscriptions.names)
        {
            if let Err(error) = self.authorize_subscription(*database, *topic, name) {
                self.send_reply(&error);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Passes the connection's current user and protocol version to its `Listener`, which uses them
    /// to authorize and encode the pub/sub messages that it delivers to the client.
    pub(crate) fn update_listener_login(&self) {
        if let Some(subscriptions) = &self.subscriptions {
            *subscriptions.listener.login() = (self.principal.clone(), self.protocol);
        }
    }

    /// Handles `PUBSUB CHANNELS [pattern] | NUMSUB [channel …] | NUMPAT`.
    pub(crate) async fn pubsub(&self, args: &[Bytes]) -> Result<Reply, Reply> {
        let (subcommand, all) = (CommandArgs(args).at(1), Bytes::from_static(b"*"));
        match CommandArgs(args).tail(2) {
            [] if is_keyword(subcommand, "NUMPAT") => Ok(Reply::count(
                self.subscribed_names(TopicKind::Pattern, all).await?.len(),
            )),
            pattern @ ([] | [_]) if is_keyword(subcommand, "CHANNELS") => {
                let matching = pattern.first().cloned().unwrap_or(all);
                self.subscribed_names(TopicKind::Channel, matching)
                    .await
                    .map(Reply::List)
            }
            names if is_keyword(subcommand, "NUMSUB") => self.count_subscribers(names).await,
            _ => Err(server_commands::subcommand_error(
                "pubsub",
                subcommand,
                &["channels", "numpat"],
            )),
        }
    }

    async fn subscribed_names(
        &self,
        topic: TopicKind,
        matching: Bytes,
    ) -> Result<Vec<Reply>, Reply> {
        self.authorize_subscriptions(TopicKind::Pattern, std::slice::from_ref(&matching))?;
        let request = SubscribedRequest {
            patterns: topic == TopicKind::Pattern,
            names: Vec::new(),
            matching,
        };
        Ok(self
            .query_all_nodes(request)
            .await
            .into_keys()
            .map(Reply::Bulk)
            .collect())
    }

    async fn count_subscribers(&self, names: &[Bytes]) -> Result<Reply, Reply> {
        if names.len() > BATCH_OPERATIONS_MAX {
            return Err(errors::too_large(format!(
                "cannot count the subscribers of more than {BATCH_OPERATIONS_MAX} channels in one command"
            )));
        }
        self.authorize_subscriptions(TopicKind::Channel, names)?;
        let distinct: BTreeSet<Bytes> = names.iter().cloned().collect();
        let request = SubscribedRequest {
            names: distinct.into_iter().collect(),
            ..SubscribedRequest::default()
        };
        let counts = self.query_all_nodes(request).await;
        let to_pair = |name: &Bytes| {
            [
                Reply::Bulk(name.clone()),
                Reply::count(counts.get(name).copied().unwrap_or(0)),
            ]
        };
        Ok(Reply::List(names.iter().flat_map(to_pair).collect()))
    }

    /// Returns the number of subscribers per channel or pattern, summed over all nodes that a
    /// message would currently reach.
    async fn query_all_nodes(&self, request: SubscribedRequest) -> BTreeMap<Bytes, u64> {
        let (calls, request) = (&self.frontend.service.calls, &request);
        let remote = calls
            .links
            .call_all_peers(self.frontend.command_timeout(), |mut peer| async move {
                peer.subscribed(request.clone()).await
            });
        let remote = remote
            .await
            .into_values()
            .flat_map(|response| response.subscriptions);
        let mut counts = BTreeMap::new();
        for entry in remote.chain(self.frontend.redis.pubsub.subscriptions().list(request)) {
            *counts.entry(entry.name).or_default() += entry.subscribers;
        }
        counts
    }
}

/// Removes the subscriptions to `names`, or all subscriptions of the kind `topic` if `names` is
/// empty.
fn unsubscribe(
    subscriptions: &mut SessionSubscriptions,
    topic: TopicKind,
    names: &[Bytes],
    confirm: impl Fn(Reply, usize),
) {
    let mut removed: Vec<_> = names.iter().map(|name| (topic, name.clone())).collect();
    if names.is_empty() {
        removed.extend(
            subscriptions
                .names
                .keys()
                .filter(|(kind, _)| *kind == topic)
                .cloned(),
        );
    }
    if removed.is_empty() {
        confirm(Reply::Null, subscriptions.names.len());
    }
    for name in removed {
        subscriptions
            .listener
            .redis
            .pubsub
            .subscriptions_mut()
            .remove(&name, subscriptions.id);
        subscriptions.names.remove(&name);
        confirm(Reply::Bulk(name.1), subscriptions.names.len());
    }
}
