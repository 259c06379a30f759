//! `CLIENT LIST`, and the update of a connection's entry in it.

use std::collections::BTreeSet;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_node_server::usage::{RequestSource, Viewer};

use crate::connection::session::RedisSession;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

impl RedisSession {
    /// Publishes the changes that a command has made to this connection.
    pub(crate) fn update_listing(&mut self) {
        let (known, user) = (
            &self.source.client,
            self.principal.caller().name().unwrap_or_default(),
        );
        if known.user != user || known.name.as_bytes() != self.name {
            self.source = RequestSource::redis(&self.principal, self.remote.address, &self.name);
        }

        let flags = [
            (self.subscriptions.is_some(), 'P'),
            (self.queued.is_some(), 'x'),
            (self.is_blocked(), 'b'),
        ];
        let flag = flags
            .into_iter()
            .find_map(|(is_set, flag)| is_set.then_some(flag))
            .unwrap_or('N');
        self.listing
            .update(&self.source, self.database, self.protocol, flag);
    }

    /// Handles `CLIENT LIST [TYPE type | ID id ...]`.
    pub(crate) fn client_list(&self, options: &[Bytes]) -> Result<Reply, Reply> {
        let (flags, ids): (&str, Vec<i64>) = match options {
            [] => ("NPxb", Vec::new()),
            [option, kind] if is_keyword(option, "TYPE") => (flags_of_type(kind)?, Vec::new()),
            [option, ids @ ..] if is_keyword(option, "ID") && !ids.is_empty() => (
                "NPxb",
                ids.iter()
                    .map(|id| parse_integer(id))
                    .collect::<Result<_, _>>()?,
            ),
            _ => return Err(errors::syntax()),
        };
        let ids = BTreeSet::from_iter(ids);
        let only_user = Viewer::new(
            &self.principal,
            self.frontend.service.calls.cluster.catalog(),
        )
        .only_user;

        Ok(Reply::Text(self.frontend.clients.describe(
            |id, flag, user| {
                flags.contains(flag)
                    && (ids.is_empty() || ids.contains(&id.saturating_as::<i64>()))
                    && only_user.as_ref().is_none_or(|only| only == user)
            },
        )))
    }
}

fn flags_of_type(kind: &[u8]) -> Result<&'static str, Reply> {
    match &kind.to_ascii_lowercase()[..] {
        b"normal" => Ok("Nxb"),
        b"pubsub" => Ok("P"),
        b"master" | b"replica" | b"slave" => Ok(""),
        _ => Err(Reply::error(format!(
            "ERR Unknown client type '{}'",
            kind.escape_ascii()
        ))),
    }
}
