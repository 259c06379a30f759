//! Reading one part: pages are fetched a few ahead, and its point in time is kept meanwhile.

use std::time::{Duration, Instant};

use meridian_proto::kv::v1 as wire;
use tokio::sync::mpsc;
use wire::readers_client::ReadersClient;

use super::part::{Described, Part};
use crate::MESSAGE_SIZE_BYTES_MAX;
use crate::client::Client;
use crate::error::Error;
use crate::reason;
use crate::task::Task;
use crate::unary::{self, Attempt};

/// Pages that wait for their reader, of 3 MiB at most.
const PAGES_AHEAD: usize = 8;

/// Nodes keep a view for 30 s: two such calls may fail.
const KEEP_EVERY: Duration = Duration::from_secs(8);

/// How long a page is asked for of a node that has no room for more readers.
const TURN_WAIT_MAX: Duration = Duration::from_mins(10);

/// Rows in the order of their keys; all versions of a key are in one page.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RowPage {
    /// One for each version that holds a value.
    pub rows: Vec<wire::Row>,
    /// They are of the point in time of all parts.
    pub is_of_moment: bool,
}

/// A part that is being read.
pub struct PartRows {
    pages: mpsc::Receiver<Result<Option<RowPage>, Error>>,
    ended: Option<Result<(), Error>>,
    _task: Task,
}

impl Client {
    /// Begins to read a part, of whatever keyspace. The client is to be of the zone in which the part was made.
    pub fn read_part(&self, part: &Part) -> PartRows {
        let (sender, pages) = mpsc::channel(PAGES_AHEAD);
        let keeping = keep(self.clone(), part.0.request.clone());
        let mut reading = Reading {
            client: self.clone(),
            left: Some(part.0.clone()),
        };
        let fetching = async move {
            loop {
                let page = reading.next().await;
                let goes_on = matches!(page, Ok(Some(_)));
                if sender.send(page).await.is_err() || !goes_on {
                    return;
                }
            }
        };
        let task = Task::spawn(async move {
            tokio::select! { () = fetching => {}, () = keeping => {} }
        });
        PartRows {
            pages,
            ended: None,
            _task: task,
        }
    }
}

impl PartRows {
    /// The next page; `None` once the part was read whole. An error is its end, and is given again.
    pub async fn next_page(&mut self) -> Result<Option<RowPage>, Error> {
        if let Some(ended) = &self.ended {
            return ended.clone().map(|()| None);
        }
        let page = self.pages.recv().await;
        let page = page.unwrap_or_else(|| {
            Err(Error::unreachable(
                "the parallel read stopped because its Tokio runtime was shut down",
            ))
        });
        if !matches!(page, Ok(Some(_))) {
            self.ended = Some(page.clone().map(drop));
        }
        page
    }
}

struct Reading {
    client: Client,
    /// What is still to be read.
    left: Option<Described>,
}

impl Reading {
    async fn next(&mut self) -> Result<Option<RowPage>, Error> {
        let Some(mut part) = self.left.take() else {
            return Ok(None);
        };
        let (page, node) = match page(&self.client, &part).await {
            Err(error) if part.goes_on && is_lost(&error) && leave_moment(&mut part.request) => {
                page(&self.client, &part).await
            }
            page => page,
        }?;
        let is_of_moment = part.request.moment.as_ref().is_some_and(is_fixed);
        if !is_of_moment {
            // Any replica will do, and the one that was named may stand still.
            part.node = node;
        }
        if !page.next.is_empty() {
            if page.next <= part.request.from {
                return Err(Error::bad_answer(
                    "invalid response from the node: the next page of the parallel read does not start after the current page",
                ));
            }
            part.request.from = page.next;
            self.left = Some(part);
        }
        let rows = page.rows;
        Ok(Some(RowPage { rows, is_of_moment }))
    }
}

/// The node that holds a view may be gone for good, and then nobody says that it is lost.
fn is_lost(error: &Error) -> bool {
    error.reason() == reason::VIEW_LOST
        || (error.may_pass() && error.reason() != reason::RATE_LIMITED)
}

fn is_fixed(moment: &wire::Moment) -> bool {
    !moment.view.is_empty() || moment.generation > 0
}

/// False where there was none to leave.
fn leave_moment(request: &mut wire::PartReadRequest) -> bool {
    let Some(moment) = request.moment.as_mut().filter(|moment| is_fixed(moment)) else {
        return false;
    };
    moment.view.clear();
    moment.generation = 0;
    true
}

/// With the node that has answered.
async fn page(
    client: &Client,
    part: &Described,
) -> Result<(wire::PartReadResponse, String), Error> {
    let call = |attempt: Attempt| async move {
        let request = attempt.request(part.request.clone());
        let mut readers =
            ReadersClient::new(attempt.channel).max_decoding_message_size(MESSAGE_SIZE_BYTES_MAX);
        let page = readers.part_read(request).await?;
        Ok(page.map(|page| (page, attempt.node)))
    };
    let began = Instant::now();
    loop {
        match unary::until_answered(client.inner(), &part.node, call).await {
            // The node has let it wait already.
            Err(error)
                if error.reason() == reason::RATE_LIMITED && began.elapsed() < TURN_WAIT_MAX => {}
            answer => return answer,
        }
    }
}

/// Keeps the view of all parts, from now on and for ever. Whoever needs what could not be kept is told when they read it.
pub(super) async fn keep(client: Client, of: wire::PartReadRequest) {
    let moment = of.moment.filter(|moment| !moment.view.is_empty());
    if moment.is_none() {
        return std::future::pending().await;
    }
    let keyspace = of.keyspace;
    let asked = &wire::PartsKeepRequest { keyspace, moment };
    let call = |attempt: Attempt| async move {
        let request = attempt.request(asked.clone());
        ReadersClient::new(attempt.channel)
            .parts_keep(request)
            .await
    };
    loop {
        let next = tokio::time::sleep(KEEP_EVERY);
        let kept = unary::until_answered(client.inner(), "", call);
        if let Ok(Err(error)) = tokio::time::timeout(KEEP_EVERY, kept).await {
            tracing::debug!(%error, "failed to renew the snapshot of a parallel read");
        }
        next.await;
    }
}
