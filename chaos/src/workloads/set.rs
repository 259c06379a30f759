//! The set workload: clients add elements, each as a key under a common prefix. After all clients
//! have stopped, a scan of the prefix reads the set.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_client::{Error, ScanQuery, WriteOptions};
use meridian_sim::serializability::OperationStatus;

use super::retry::with_retries;
use super::session::{WorkloadSession, write_status};
use super::workers::{self, Worker};
use crate::histories::edn::Edn;
use crate::histories::jepsen_log::{JepsenOperation, JepsenProcess};
use crate::histories::set_additions::{ADD, READ};

struct SetWorker {
    session: WorkloadSession,
    process: JepsenProcess,
    next_element: Arc<AtomicU64>,
}

/// Runs the workload until the session is stopped, and returns all adds and the final read.
pub(super) async fn drive(session: &WorkloadSession) -> Result<Vec<JepsenOperation>, String> {
    let next_element = Arc::new(AtomicU64::new(1));
    let clients = session.settings.clients;
    let workers = (0..clients).map(|number| SetWorker {
        session: session.for_client(number),
        process: JepsenProcess::first(number, clients + 1),
        next_element: Arc::clone(&next_element),
    });
    let mut entries = workers::run(session, workers.collect()).await?;
    // If the final read fails, the history is still written, but the checker cannot reach a result.
    entries.extend(final_read(session, JepsenProcess::first(clients, clients + 1)).await);
    Ok(entries)
}

impl Worker for SetWorker {
    type Record = JepsenOperation;

    async fn step(&mut self) -> (JepsenOperation, OperationStatus) {
        let element = self.next_element.fetch_add(1, Ordering::Relaxed);
        let name = self.session.key("s", format_args!("{element:012}"));
        let process = self.process.number();
        let invoke_ns = self.session.now_ns();
        let added = self
            .session
            .client
            .put(name, "1", &WriteOptions::default())
            .await;
        let complete_ns = Some(self.session.now_ns());
        let status =
            added.map_or_else(|error| write_status(&error), |_receipt| OperationStatus::Ok);
        self.process = self.process.after(status);
        let entry = JepsenOperation {
            process,
            invoke_ns,
            complete_ns,
            status,
            line: 0,
            function: ADD.to_owned(),
            request: Edn::int(element),
            response: Edn::int(element),
        };
        (entry, status)
    }
}

async fn final_read(
    session: &WorkloadSession,
    process: JepsenProcess,
) -> Result<JepsenOperation, String> {
    let invoke_ns = session.now_ns();
    let elements = with_retries(|| scan(session)).await?;
    Ok(JepsenOperation {
        process: process.number(),
        invoke_ns,
        complete_ns: Some(session.now_ns()),
        status: OperationStatus::Ok,
        line: 0,
        function: READ.to_owned(),
        request: Edn::Nil,
        response: Edn::Sequence(elements.into_iter().map(Edn::int).collect()),
    })
}

async fn scan(session: &WorkloadSession) -> Result<BTreeSet<u64>, Error> {
    let prefix = session.key("s", "");
    let query = ScanQuery {
        prefix: prefix.clone().into(),
        keys_only: true,
        ..ScanQuery::default()
    };
    let mut scan = session.client.scan(query);
    let mut elements = BTreeSet::new();
    while let Some(page) = scan.next_page().await? {
        let found = page.entries.iter().filter(|entry| entry.found);
        elements.extend(found.filter_map(|entry| parse_key_number(&prefix, &entry.key)));
    }
    Ok(elements)
}

/// Parses the number that follows `prefix` in `key`.
pub(super) fn parse_key_number(prefix: &str, key: &[u8]) -> Option<u64> {
    let name = key.strip_prefix(prefix.as_bytes())?;
    std::str::from_utf8(name).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_is_parsed_only_from_a_key_with_the_prefix() {
        assert_eq!(parse_key_number("a/", b"a/0012"), Some(12));
        assert_eq!(parse_key_number("a/", b"b/0012"), None);
        assert_eq!(parse_key_number("a/", b"a/x"), None);
    }
}
