//! The services that clients and operators call.
//!
//! What it is not: nothing is stored or decided here. A call is checked, its operations go to the cores, and what they
//! answer is worded by `convert`.
//!
//! `inside` is for the door of Redis' clients, which asks here as gRPC's calls do.
//!
//! Read `operate` for the stream, `unary` for single calls, `scan` for ranges, `transact` for transactions and views, `admin` for operators.

mod acquiring;
mod admin;
mod attempts;
mod backups;
mod counts;
mod deadline;
mod faults;
mod inside;
mod kept;
mod lease;
mod measures;
mod mirrors;
mod nodes;
mod operate;
mod page_token;
mod readers;
mod returned;
mod scan;
mod serving;
mod size;
mod status;
pub(crate) mod status_others;
mod telling;
mod transact;
mod unary;
mod unlock;
mod users;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use tonic::Request;

use crate::access::{Bearer, Passwords, People, Rights};
use crate::calls::Calls;
use crate::console::Sessions;

pub(crate) use readers::ReadersService;
pub(crate) use serving::{Single, Worded, fresh_id};

/// What whoever has made a request may do now.
fn rights<T>(request: &Request<T>) -> Arc<Rights> {
    let bearer = request.extensions().get::<Bearer>();
    bearer.map_or_else(Arc::default, Bearer::rights)
}

/// The rights and the time limit with which a call is executed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallContext<'a> {
    /// The rights of the client that made the call.
    pub(crate) rights: &'a Rights,
    /// How long the call may take.
    pub(crate) timeout: Duration,
}

/// kv.v1.
#[derive(Clone, Debug)]
pub(crate) struct KvService {
    pub(crate) calls: Arc<Calls>,
    /// What watchers are shown is read by their own tasks.
    pub(crate) engine: Engine,
}

/// admin.v1.
#[derive(Clone, Debug)]
pub(crate) struct AdminService {
    pub(crate) calls: Arc<Calls>,
    /// Whether link faults may be set.
    pub(crate) faults: bool,
    /// Zones by the cluster file: faults are set before a catalog is there.
    pub(crate) seed_zones: Arc<[meridian_core::config::ZoneSeed]>,
    pub(crate) engine: Engine,
    pub(crate) people: People,
    pub(crate) passwords: Arc<Passwords>,
    /// Who may come into this node's console, if it has one.
    pub(crate) console: Option<Arc<Sessions>>,
}

/// The store, for its size and for the changes in it.
#[derive(Clone)]
pub(crate) struct Engine(pub(crate) Arc<dyn meridian_storage::Engine>);

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Engine")
    }
}
