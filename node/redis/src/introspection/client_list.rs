//! The list of this node's Redis connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use meridian_node_server::usage::RequestSource;
use meridian_proto::admin::v1::ReportedClient;
use parking_lot::{Mutex, MutexGuard};

use crate::commands;
use crate::connection::reply_queue::ReplyQueue;
use crate::protocol::reply::RespVersion;

/// The open connections, by id.
#[derive(Default)]
pub(crate) struct ClientList(Mutex<BTreeMap<u64, Arc<ListedClient>>>);

/// The part of a connection's state that other connections can read.
pub(crate) struct ListedClient {
    id: u64,
    address: SocketAddr,
    connected_at: Instant,
    replies: Arc<ReplyQueue>,
    state: Mutex<ClientState>,
}

struct ClientState {
    client: Arc<ReportedClient>,
    database: usize,
    protocol: RespVersion,
    /// `N`, `P` for a subscriber, `x` inside `MULTI`, or `b` while a pop is blocked.
    flag: char,
    command: &'static str,
    command_at: Instant,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl ClientList {
    pub(crate) fn add(
        &self,
        id: u64,
        address: SocketAddr,
        source: &RequestSource,
        replies: &Arc<ReplyQueue>,
    ) -> Arc<ListedClient> {
        let connected_at = Instant::now();
        let state = Mutex::new(ClientState {
            client: Arc::clone(&source.client),
            database: 0,
            protocol: RespVersion::default(),
            flag: 'N',
            command: "NULL",
            command_at: connected_at,
        });
        let listed = Arc::new(ListedClient {
            id,
            address,
            connected_at,
            replies: Arc::clone(replies),
            state,
        });
        locked(&self.0).insert(id, Arc::clone(&listed));
        listed
    }

    /// Returns a line for each connection that `is_selected` accepts by its id, flag and user.
    pub(super) fn describe(&self, is_selected: impl Fn(u64, char, &str) -> bool) -> String {
        let clients: Vec<_> = locked(&self.0).values().cloned().collect();
        let lines = clients.iter().filter_map(|listed| {
            let state = locked(&listed.state);
            is_selected(listed.id, state.flag, &state.client.user).then(|| listed.line(&state))
        });
        lines.collect()
    }

    pub(crate) fn remove(&self, id: u64) {
        locked(&self.0).remove(&id);
    }
}

impl ListedClient {
    pub(crate) fn begin_command(&self, name: &[u8], now: Instant) {
        let mut state = locked(&self.state);
        state.command_at = now;
        if !name.eq_ignore_ascii_case(state.command.as_bytes()) {
            state.command = commands::lookup(name).map_or("NULL", |spec| spec.name);
        }
    }

    pub(super) fn update(
        &self,
        source: &RequestSource,
        database: usize,
        protocol: RespVersion,
        flag: char,
    ) {
        let mut state = locked(&self.state);
        state.client = Arc::clone(&source.client);
        (state.database, state.protocol, state.flag) = (database, protocol, flag);
    }

    fn line(&self, state: &ClientState) -> String {
        format!(
            "id={} addr={} name={} age={} idle={} flags={} db={} omem={} cmd={} user={} resp={}\n",
            self.id,
            self.address,
            state.client.name,
            self.connected_at.elapsed().as_secs(),
            state.command_at.elapsed().as_secs(),
            state.flag,
            state.database,
            self.replies.size_bytes(),
            state.command,
            if state.client.user.is_empty() {
                "default"
            } else {
                &state.client.user
            },
            if state.protocol == RespVersion::Resp3 {
                3
            } else {
                2
            },
        )
    }
}
