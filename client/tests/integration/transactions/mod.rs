//! Tests the guarantees of client transactions against an in-memory store with concurrent writes.

mod mock_store;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use meridian_client::proto::kv::v1 as kv;
use meridian_client::{
    Action, ActionOutcome, Client, Compare, Effect, Error, KeyRange, ScanQuery, Transaction,
    TxnOptions, Versions,
};
use mock_store::MockStore;

use crate::support;
use crate::support::{
    MockNode, ScriptedReaction, StoreBackend as _, cluster, error, transient_rejections,
};

struct TransactionFixture {
    nodes: [MockNode; 3],
    client: Client,
    store: Arc<Mutex<MockStore>>,
}

impl TransactionFixture {
    /// Starts mock nodes that all serve one store with two keys, and connects a client to them.
    async fn new() -> Self {
        let nodes = cluster(&[]).await;
        let store = Arc::new(Mutex::new(MockStore::default()));
        for node in &nodes {
            let backend: Arc<Mutex<dyn support::StoreBackend>> = store.clone();
            node.script.lock().unwrap().store = Some(backend);
        }
        store.lock().unwrap().put("a", "1");
        store.lock().unwrap().put("b", "2");
        let client = Client::builder()
            .endpoints([nodes[0].addr.to_string()])
            .zone("a")
            .timeout(Duration::from_secs(20))
            .connect()
            .await
            .unwrap();
        Self {
            nodes,
            client,
            store,
        }
    }

    /// Sets a hook that runs before the store serves each operation.
    fn before_each_operation(
        &self,
        hook: impl FnMut(&kv::Operation, &mut MockStore) + Send + 'static,
    ) {
        self.store.lock().unwrap().hook = Some(Box::new(hook));
    }

    fn value(&self, key: &str) -> Option<String> {
        self.store.lock().unwrap().value(key)
    }

    /// Returns the names of the operations that the leader received, in order. The client sends all
    /// operations to the leader.
    fn received_names(&self) -> Vec<&'static str> {
        let received = self.nodes[0].received();
        received.iter().map(operation_name).collect()
    }

    fn received_transactions(&self) -> Vec<kv::Transact> {
        let transact = |received: kv::Operation| match received.operation.unwrap() {
            kv::operation::Operation::Transact(transact) => Some(transact),
            kv::operation::Operation::Get(_)
            | kv::operation::Operation::Put(_)
            | kv::operation::Operation::Delete(_)
            | kv::operation::Operation::Add(_)
            | kv::operation::Operation::Expire(_)
            | kv::operation::Operation::ChangeFields(_)
            | kv::operation::Operation::ChangeMembers(_)
            | kv::operation::Operation::BoundedWrite(_)
            | kv::operation::Operation::ReservingGet(_)
            | kv::operation::Operation::DescendingScan(_)
            | kv::operation::Operation::Query(_)
            | kv::operation::Operation::Scan(_)
            | kv::operation::Operation::Validate(_) => None,
        };
        let received = self.nodes.iter().flat_map(MockNode::received);
        received.filter_map(transact).collect()
    }
}

fn operation_name(operation: &kv::Operation) -> &'static str {
    match operation.operation.as_ref().unwrap() {
        kv::operation::Operation::Get(_) => "get",
        kv::operation::Operation::Put(_) => "put",
        kv::operation::Operation::Delete(_) => "delete",
        kv::operation::Operation::Add(_) | kv::operation::Operation::BoundedWrite(_) => "add",
        kv::operation::Operation::ReservingGet(_) => "reserve",
        kv::operation::Operation::Query(_) => "query",
        kv::operation::Operation::Expire(_) => "expire",
        kv::operation::Operation::ChangeFields(_) | kv::operation::Operation::ChangeMembers(_) => {
            "fields"
        }
        kv::operation::Operation::Scan(_) | kv::operation::Operation::DescendingScan(_) => "scan",
        kv::operation::Operation::Transact(_) => "transact",
        kv::operation::Operation::Validate(_) => "validate",
    }
}

fn text(versions: &Versions) -> &str {
    versions
        .value()
        .map_or("", |value| std::str::from_utf8(value).unwrap())
}

fn options() -> TxnOptions {
    TxnOptions::default()
}

fn keys(entries: &[Versions]) -> Vec<&str> {
    entries
        .iter()
        .map(|entry| std::str::from_utf8(&entry.key).unwrap())
        .collect()
}

#[tokio::test]
async fn writes_are_buffered_and_committed_atomically_with_read_validation() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    assert_eq!(text(&txn.get("a").await.unwrap()), "1");
    txn.put("a", "10").unwrap();
    txn.put("new", "3").unwrap();
    txn.delete("b").unwrap();
    assert_eq!(text(&txn.get("a").await.unwrap()), "10");
    assert!(!txn.get("b").await.unwrap().found);
    assert_eq!(fixture.value("a").as_deref(), Some("1"));

    let committed = txn.commit().await.unwrap();
    assert!(committed.outcome.unwrap().op_id.is_some());
    assert_eq!(fixture.value("a").as_deref(), Some("10"));
    assert_eq!(fixture.value("new").as_deref(), Some("3"));
    assert_eq!(fixture.value("b"), None);
    assert_eq!(fixture.received_names(), ["get", "transact"]);
    let [transact] = fixture.received_transactions().try_into().unwrap();
    assert_eq!((transact.compare.len(), transact.then.len()), (1, 3));
}

#[tokio::test]
async fn dropped_or_aborted_transaction_writes_nothing() {
    let fixture = TransactionFixture::new().await;
    for end in [drop, meridian_client::Txn::abort] {
        let txn = fixture.client.begin(&options());
        txn.put("a", "lost").unwrap();
        let other = txn.clone();
        end(txn);
        drop(other);
    }
    assert_eq!(fixture.value("a").as_deref(), Some("1"));
    assert!(fixture.received_transactions().is_empty());
}

#[tokio::test]
async fn ended_transaction_rejects_all_operations() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    txn.clone().abort();
    assert_eq!(txn.put("a", "x").unwrap_err().reason(), "INVALID_ARGUMENT");
    assert!(txn.get("a").await.is_err());
    assert!(txn.commit().await.is_err());
}

#[tokio::test]
async fn each_read_after_the_first_validates_the_earlier_reads_once() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    txn.get("a").await.unwrap();
    txn.get("b").await.unwrap();
    txn.get("a").await.unwrap();
    assert!(txn.commit().await.unwrap().outcome.is_none());
    assert_eq!(fixture.received_names(), ["get", "get", "validate"]);
}

#[tokio::test]
async fn read_that_is_inconsistent_with_earlier_reads_conflicts_immediately() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    txn.get("a").await.unwrap();
    fixture.store.lock().unwrap().put("a", "changed");
    let conflict = txn.get("b").await.unwrap_err();
    assert_eq!(
        (conflict.reason(), conflict.effect()),
        ("CONFLICT", Effect::None)
    );
    assert_eq!(txn.commit().await.unwrap_err().reason(), "CONFLICT");
}

#[tokio::test]
async fn change_between_a_read_and_its_validation_is_a_conflict() {
    let fixture = TransactionFixture::new().await;
    fixture.before_each_operation(|operation, store| {
        if operation_name(operation) == "validate" {
            store.put("a", "changed");
        }
    });
    let txn = fixture.client.begin(&options());
    txn.get("a").await.unwrap();
    assert_eq!(txn.get("b").await.unwrap_err().reason(), "CONFLICT");
}

#[tokio::test]
async fn phantom_key_in_a_scanned_range_is_a_conflict() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    let entries = txn.scan(&KeyRange::between("a", "z")).await.unwrap();
    assert_eq!(keys(&entries), ["a", "b"]);
    txn.put("result", "2").unwrap();
    fixture.store.lock().unwrap().put("c", "phantom");
    assert_eq!(txn.commit().await.unwrap_err().reason(), "CONFLICT");
    assert_eq!(fixture.value("result"), None);
}

#[tokio::test]
async fn scan_reads_all_pages_includes_own_writes_and_is_validated_once() {
    let fixture = TransactionFixture::new().await;
    {
        let mut store = fixture.store.lock().unwrap();
        store.page_size = 2;
        for key in ["c", "d", "e"] {
            store.put(key, "x");
        }
    }
    let txn = fixture.client.begin(&options());
    txn.put("aa", "own").unwrap();
    txn.delete("d").unwrap();
    let entries = txn.scan(&KeyRange::default()).await.unwrap();
    assert_eq!(keys(&entries), ["a", "aa", "b", "c", "e"]);
    let received: Vec<_> = fixture.nodes.iter().flat_map(MockNode::received).collect();
    let count = |kind: &str| {
        received
            .iter()
            .filter(|received| operation_name(received) == kind)
            .count()
    };
    assert_eq!((count("scan"), count("validate")), (3, 1));
    txn.commit().await.unwrap();
    let [transact] = fixture.received_transactions().try_into().unwrap();
    assert_eq!(transact.compare.len(), 3);
}

#[tokio::test]
async fn mutually_inconsistent_scan_pages_are_a_conflict() {
    let fixture = TransactionFixture::new().await;
    fixture.store.lock().unwrap().page_size = 1;
    fixture.before_each_operation(|operation, store| {
        // Between the two page requests, a key appears in the range of the first page, as if it had
        // moved there from the second.
        let is_second_page = matches!(&operation.operation, Some(kv::operation::Operation::Scan(scan)) if !scan.page_token.is_empty());
        if is_second_page {
            store.put("0", "moved");
        }
    });
    let txn = fixture.client.begin(&options());
    let conflict = txn.scan(&KeyRange::default()).await.unwrap_err();
    assert_eq!(conflict.reason(), "CONFLICT");
}

#[tokio::test]
async fn concurrent_reads_are_validated_against_each_other() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    let (a, b) = futures::join!(txn.get("a"), txn.get("b"));
    assert_eq!((text(&a.unwrap()), text(&b.unwrap())), ("1", "2"));
    let received = fixture.received_names();
    assert_eq!(
        received.iter().filter(|name| **name == "validate").count(),
        1
    );
}

#[tokio::test]
async fn closure_is_retried_after_conflicts_until_it_commits() {
    let fixture = TransactionFixture::new().await;
    let mut remaining = 3;
    fixture.before_each_operation(move |operation, store| {
        if operation_name(operation) == "transact" && remaining > 0 {
            remaining -= 1;
            store.put("a", "5");
        }
    });
    let committed = fixture
        .client
        .txn(&options(), |txn| async move {
            let read = txn.get("a").await?;
            txn.put("sum", format!("{}+1", text(&read)))?;
            Ok(text(&read).to_owned())
        })
        .await
        .unwrap();
    assert_eq!((committed.value.as_str(), committed.attempts), ("5", 4));
    assert_eq!(fixture.value("sum").as_deref(), Some("5+1"));
    let mut op_ids: Vec<_> = fixture
        .received_transactions()
        .into_iter()
        .map(|transact| transact.op_id.unwrap().id)
        .collect();
    op_ids.dedup();
    assert_eq!(
        op_ids.len(),
        2,
        "the attempts after a loss share the op id that ranks their turns"
    );
    let turns = fixture
        .received_names()
        .into_iter()
        .filter(|name| *name == "reserve");
    assert_eq!(turns.count(), 6, "three attempts take turns at both keys");
}

#[tokio::test]
async fn persistent_conflict_fails_after_the_maximum_number_of_attempts() {
    let fixture = TransactionFixture::new().await;
    let mut count = 0;
    fixture.before_each_operation(move |operation, store| {
        if operation_name(operation) == "transact" {
            count += 1;
            store.put("a", &count.to_string());
        }
    });
    let limited = TxnOptions {
        attempts_max: 3,
        ..options()
    };
    let conflict = fixture.client.txn(&limited, increment).await.unwrap_err();
    assert_eq!(
        (conflict.reason(), conflict.effect()),
        ("CONFLICT", Effect::None)
    );
    assert_eq!(fixture.received_transactions().len(), 3);
}

async fn increment(txn: meridian_client::Txn) -> Result<(), Error> {
    txn.get("a").await?;
    txn.put("a", "next")
}

#[tokio::test]
async fn error_from_the_closure_aborts_the_transaction_without_effect() {
    let fixture = TransactionFixture::new().await;
    let body = |txn: meridian_client::Txn| async move {
        txn.put("a", "unwanted")?;
        Err::<(), _>(Error::abort("not wanted"))
    };
    let aborted = fixture.client.txn(&options(), body).await.unwrap_err();
    assert_eq!(
        (aborted.reason(), aborted.effect()),
        ("TXN_ABORTED", Effect::None)
    );
    assert!(fixture.received_transactions().is_empty());
}

#[tokio::test]
async fn conflict_ignored_by_the_closure_still_causes_a_retry() {
    let fixture = TransactionFixture::new().await;
    let mut remaining = 1;
    fixture.before_each_operation(move |operation, store| {
        if operation_name(operation) == "validate" && remaining > 0 {
            remaining -= 1;
            store.put("a", "changed");
        }
    });
    let body = |txn: meridian_client::Txn| async move {
        txn.get("a").await?;
        drop(txn.get("b").await);
        txn.put("c", "3")
    };
    let committed = fixture.client.txn(&options(), body).await.unwrap();
    assert_eq!(
        (committed.attempts, fixture.received_transactions().len()),
        (2, 1)
    );
}

#[tokio::test]
async fn commit_without_a_response_is_resent_with_the_same_op_id() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    txn.put("a", "9").unwrap();
    fixture.nodes[0].enqueue([ScriptedReaction::Disconnect]);
    txn.commit().await.unwrap();
    let [first, is_second_page] = fixture.received_transactions().try_into().unwrap();
    assert!(first.op_id.is_some() && first.op_id == is_second_page.op_id);
}

#[tokio::test]
async fn commit_is_sent_to_the_node_that_served_the_previous_commit() {
    let fixture = TransactionFixture::new().await;
    fixture.nodes[0].enqueue([ScriptedReaction::ServedBy("a2")]);
    for _ in 0..2 {
        let txn = fixture.client.begin(&options());
        txn.put("a", "9").unwrap();
        txn.commit().await.unwrap();
    }
    let received = fixture.nodes.each_ref().map(|node| node.received().len());
    assert_eq!(received, [1, 1, 0]);
}

#[tokio::test]
async fn commit_validates_the_reads_after_a_read_is_cancelled() {
    let fixture = TransactionFixture::new().await;
    let txn = fixture.client.begin(&options());
    txn.get("a").await.unwrap();
    fixture.nodes[0].enqueue([ScriptedReaction::Serve, ScriptedReaction::Ignore]);
    let reader = txn.clone();
    let read = tokio::spawn(async move { reader.get("b").await.map(drop) });
    // Cancel the read while the validation of the earlier read is still in flight.
    while fixture.received_names() != ["get", "get", "validate"] {
        tokio::task::yield_now().await;
    }
    read.abort();
    assert!(read.await.unwrap_err().is_cancelled());
    fixture.store.lock().unwrap().put("a", "changed");
    assert_eq!(txn.commit().await.unwrap_err().reason(), "CONFLICT");
}

#[tokio::test]
async fn transaction_is_not_restarted_when_its_commit_outcome_is_unknown() {
    let fixture = TransactionFixture::new().await;
    for node in &fixture.nodes {
        node.enqueue(std::iter::repeat_n(
            ScriptedReaction::Fail(error("OUTCOME_UNKNOWN", kv::Effect::Unknown, false)),
            64,
        ));
    }
    let body = |txn: meridian_client::Txn| async move { txn.put("a", "9") };
    let unknown = fixture.client.txn(&options(), body).await.unwrap_err();
    assert_eq!(unknown.effect(), Effect::Unknown);
    assert!(unknown.op_id().is_some());
    assert_eq!(fixture.received_transactions().len(), 1);
}

/// Checks that every attempt of the commit had the same op id, so that at most one took effect.
#[track_caller]
fn assert_resent_under_one_op_id(fixture: &TransactionFixture) {
    let attempts = fixture.received_transactions();
    assert!(attempts.len() > 2, "{attempts:?}");
    let first = &attempts.first().unwrap().op_id;
    assert!(first.is_some());
    assert!(attempts.iter().all(|sent| sent.op_id == *first));
}

#[tokio::test]
async fn conflict_after_an_unacknowledged_commit_is_resolved_under_the_same_op_id() {
    let fixture = TransactionFixture::new().await;
    let conflict = || ScriptedReaction::Fail(error("CONFLICT", kv::Effect::None, false));
    fixture.nodes[0].enqueue([ScriptedReaction::Disconnect, conflict()]);
    fixture.nodes[1].enqueue([conflict()]);
    let body = |txn: meridian_client::Txn| async move { txn.put("a", "9") };
    let committed = fixture.client.txn(&options(), body).await.unwrap();
    assert_eq!(committed.attempts, 1);
    assert_eq!(fixture.value("a").as_deref(), Some("9"));
    assert_resent_under_one_op_id(&fixture);
}

#[tokio::test]
async fn persistent_conflict_after_an_unacknowledged_commit_is_an_unknown_outcome() {
    let fixture = TransactionFixture::new().await;
    fixture.nodes[0].enqueue([ScriptedReaction::Disconnect]);
    for node in &fixture.nodes {
        let conflict = ScriptedReaction::Fail(error("CONFLICT", kv::Effect::None, false));
        node.enqueue(std::iter::repeat_n(conflict, 4096));
    }
    let body = |txn: meridian_client::Txn| async move { txn.put("a", "9") };
    let unknown = fixture.client.txn(&options(), body).await.unwrap_err();
    assert_eq!(unknown.reason(), "OUTCOME_UNKNOWN");
    assert_eq!(unknown.effect(), Effect::Unknown);
    assert_resent_under_one_op_id(&fixture);
}

#[tokio::test]
async fn limits_are_enforced_before_anything_is_sent() {
    let fixture = TransactionFixture::new().await;
    let reason = |rejection: Error| {
        assert_eq!(rejection.effect(), Effect::None);
        rejection.reason().to_owned()
    };
    let small = TxnOptions {
        operations_max: 2,
        bytes_max: 100,
        ..options()
    };
    let txn = fixture.client.begin(&small);
    txn.put("x", vec![0; 99]).unwrap();
    let too_large = txn.put("x", vec![0; 100]).unwrap_err();
    assert_eq!(reason(too_large), "TRANSACTION_TOO_LARGE");
    txn.put("x", "light").unwrap();
    txn.get("a").await.unwrap();
    let many = txn.delete("y").unwrap_err();
    assert_eq!(reason(many), "TXN_TOO_MANY_OPERATIONS");
    let many = txn.get("b").await.unwrap_err();
    assert_eq!(reason(many), "TXN_TOO_MANY_OPERATIONS");
    txn.commit().await.unwrap();

    let expired = TxnOptions {
        duration_max: Duration::ZERO,
        ..options()
    };
    let txn = fixture.client.begin(&expired);
    assert_eq!(reason(txn.get("a").await.unwrap_err()), "TXN_TOO_OLD");
    assert_eq!(reason(txn.commit().await.unwrap_err()), "TXN_TOO_OLD");

    let many = (0..129).map(|n| Action::get(format!("key {n}")));
    let many = many.fold(Transaction::new(), Transaction::then);
    let many = fixture.client.transact(many).await.unwrap_err();
    assert_eq!(reason(many), "TXN_TOO_MANY_OPERATIONS");
    let empty = fixture.client.begin(&options()).put("", "v").unwrap_err();
    assert_eq!(reason(empty), "INVALID_ARGUMENT");
}

#[tokio::test]
async fn one_shot_transaction_runs_the_branch_that_its_comparisons_select() {
    let fixture = TransactionFixture::new().await;
    let transaction = || {
        Transaction::new()
            .when(Compare::value("a", "1"))
            .when(Compare::absent("c"))
            .then(Action::put("c", "3"))
            .then(Action::get("b"))
            .otherwise(Action::get("c"))
    };
    let outcome = fixture.client.transact(transaction()).await.unwrap();
    assert!(outcome.succeeded);
    let [ActionOutcome::Written { key, .. }, ActionOutcome::Got(b)] = outcome.results.as_slice()
    else {
        panic!("{:?}", outcome.results)
    };
    assert_eq!((key.as_ref(), text(b)), (&b"c"[..], "2"));
    let outcome = fixture.client.transact(transaction()).await.unwrap();
    let [ActionOutcome::Got(c)] = outcome.results.as_slice() else {
        panic!("{:?}", outcome.results)
    };
    assert_eq!((outcome.succeeded, text(c)), (false, "3"));
}

#[tokio::test]
async fn one_shot_transaction_without_otherwise_fails_when_a_comparison_is_false() {
    let fixture = TransactionFixture::new().await;
    let transaction = Transaction::new()
        .when(Compare::exists("nowhere"))
        .then(Action::delete("a"));
    let rejection = fixture.client.transact(transaction).await.unwrap_err();
    assert_eq!(rejection.reason(), "CONFLICT");
    assert_eq!(
        fixture.received_transactions().len(),
        1,
        "a comparison is an answer, not a reason to retry"
    );
    assert_eq!(fixture.value("a").as_deref(), Some("1"));
}

#[tokio::test]
async fn view_opens_although_one_node_never_completes_its_handshake() {
    let [a1, a2, _b1] = cluster(&["a2"]).await;
    let _frozen = a2.listen();
    a1.script.lock().unwrap().store = Some(Arc::new(Mutex::new(MockStore::default())));
    let client = Client::builder()
        .endpoints([a1.addr.to_string()])
        .timeout(Duration::from_secs(3))
        .connect()
        .await
        .unwrap();

    // One of two consecutive views starts at the frozen node.
    let _first = client.view().await.unwrap();
    let _second = client.view().await.unwrap();
}

#[tokio::test]
async fn view_reads_at_one_point_in_time_and_can_be_closed() {
    let fixture = TransactionFixture::new().await;
    let view = fixture.client.view().await.unwrap();
    fixture.store.lock().unwrap().put("a", "later");
    assert_eq!(text(&view.get("a").await.unwrap()), "1");
    let mut scan = view.scan(ScanQuery::default());
    let mut entries = Vec::new();
    while let Some(page) = scan.next_page().await.unwrap() {
        entries.extend(page.entries);
    }
    assert_eq!(entries.iter().map(text).collect::<Vec<_>>(), ["1", "2"]);
    view.close().await.unwrap();
    assert_eq!(fixture.store.lock().unwrap().views_closed, 1);
}

#[tokio::test]
async fn dropped_view_is_closed_in_the_background() {
    let fixture = TransactionFixture::new().await;
    drop(fixture.client.view().await.unwrap());
    // A background task closes the view. Wait for that task without a deadline.
    while fixture.store.lock().unwrap().views_closed == 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn view_is_opened_on_another_node_when_one_node_fails_to_open_it() {
    let fixture = TransactionFixture::new().await;
    for node in &fixture.nodes[..2] {
        node.enqueue([ScriptedReaction::Fail(error(
            "NO_QUORUM",
            kv::Effect::None,
            true,
        ))]);
    }
    let view = fixture.client.view().await.unwrap();
    assert_eq!(fixture.store.lock().unwrap().views_opened, 1);
    view.close().await.unwrap();
}

#[tokio::test]
async fn view_is_opened_after_transient_rejections() {
    let fixture = TransactionFixture::new().await;
    for node in &fixture.nodes {
        node.enqueue(transient_rejections("KEYSPACE_MOVING", 20));
    }
    fixture.client.view().await.unwrap();
}

#[tokio::test]
async fn read_from_a_lost_view_fails_without_a_retry() {
    let fixture = TransactionFixture::new().await;
    let view = fixture.client.view().await.unwrap();
    let token = Bytes::from_static(b"view 1");
    fixture.store.lock().unwrap().close_view(&token);
    let lost = view.get("a").await.unwrap_err();
    assert_eq!((lost.reason(), lost.effect()), ("VIEW_LOST", Effect::None));
    assert_eq!(
        fixture
            .nodes
            .iter()
            .map(|node| node.received().len())
            .sum::<usize>(),
        1
    );
}
