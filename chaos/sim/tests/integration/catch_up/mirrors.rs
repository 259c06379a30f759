//! Tests that the work for a mirror follows the changes, and survives an interruption.

use std::cell::Cell;
use std::rc::Rc;

use meridian_core::api::internal_requests::InternalResponse;
use meridian_core::api::peer_message::PeerMessage;

use super::*;

/// Returns whether `message` has a page of a cut other than the first.
fn is_further_page(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::ForwardResponse { result, .. }
        if matches!(&**result, Ok(Response::Internal(inner))
            if matches!(&**inner, InternalResponse::MirrorPage(page) if !page.from.is_empty())))
}

#[test]
fn cut_with_few_changes_takes_one_page_unless_their_list_overflows() {
    for (changed_keys_bytes, is_scanned) in [(1 << 20, false), (1_000, true)] {
        let bounds = ConfigurableLimits {
            changed_keys_bytes,
            ..WanCluster::default_bounds()
        };
        let mut fixture = Fixture::new(2, Mode::Snapshot, bounds);
        fixture.run(Load::new(17_000, 1), 1);
        fixture.cluster.run(12_000);

        let further_pages = Rc::new(Cell::new(0));
        let counter = Rc::clone(&further_pages);
        fixture.cluster.intercept(move |envelope| {
            counter.set(counter.get() + u32::from(is_further_page(&envelope.message)));
            false
        });
        fixture.run(Load::new(20, 1), 15);
        assert!((17_000..17_100).all(|number| fixture.has_write(1, number)));
        assert_eq!(further_pages.get() > 0, is_scanned);
    }
}

#[test]
fn interrupted_copy_resumes_where_it_stopped() {
    let load = Load::new(10, 100);
    let mut fixture = Fixture::new(2, Mode::Snapshot, WanCluster::default_bounds());
    fixture.limit_links_to(1, 8_000_000);
    fixture.partition(1, Load::new(100, 100_000), 1);
    while fixture.bytes_sent_to(1) < 7_000_000 {
        assert!(fixture.cluster.now_ms < 60_000);
        fixture.run(load, 1);
    }
    assert!(!fixture.has_write(1, 99));
    let reported = fixture.status(0).backlogs.catch_ups;
    assert!(
        matches!(&reported[..], [copy] if copy.method.name() == "mirror" && copy.queued_bytes > 0),
        "{reported:?}"
    );

    fixture.partition(1, load, 60);
    let before = fixture.bytes_sent_to(1);
    fixture.run(load, 30);
    assert!(fixture.has_write(1, 99) && fixture.has_write(1, fixture.writes - 100));
    let resent = fixture.bytes_sent_to(1) - before;
    assert!(resent < 6_000_000, "{resent}");
}

#[test]
fn shards_take_turns_when_there_are_more_than_fetch_at_once() {
    let mut fixture = Fixture::new(2, Mode::Async, WanCluster::default_bounds());
    let spec = KeyspaceSpec {
        mode: Mode::Snapshot,
        shards: 12,
        ..KeyspaceSpec::SYNC
    };
    fixture.keyspace = spec.create(&mut fixture.cluster, "wide").unwrap();
    fixture.partition(1, Load::new(150, 100_000), 4);

    let shards = Rc::new(std::cell::RefCell::new(Vec::new()));
    let seen = Rc::clone(&shards);
    fixture.cluster.intercept(move |envelope| {
        if let PeerMessage::Forward { request, .. } = &envelope.message
            && let Request::Internal(inner) = &**request
            && let meridian_core::api::internal_requests::InternalRequest::MirrorFetch(fetch) =
                &**inner
        {
            seen.borrow_mut()
                .push((fetch.view, fetch.shard, !fetch.from.is_empty()));
        }
        false
    });
    fixture.cluster.run(20_000);

    let fetches = shards.take();
    let large_cut = fetches
        .iter()
        .find(|(_, _, is_further)| *is_further)
        .unwrap()
        .0;
    let first_fetches = fetches
        .iter()
        .filter(|(view, ..)| *view == large_cut)
        .take(16);
    let shards: std::collections::BTreeSet<_> = first_fetches.map(|(_, shard, _)| shard).collect();
    assert_eq!(shards.len(), 12);
}

#[test]
fn full_copy_slows_down_while_compactions_are_behind() {
    for is_behind in [false, true] {
        let mut fixture = Fixture::new(3, Mode::Snapshot, WanCluster::default_bounds());
        fixture.run(Load::new(100, 100_000), 2);
        fixture.cluster.wipe(2);
        fixture.cluster.nodes[2]
            .engine
            .set_compaction_behind(is_behind);

        fixture.run(Load::new(10, 100), 30);
        assert_eq!(fixture.has_write(2, 199), !is_behind);
        fixture.run(Load::new(10, 100), 60);
        assert!(fixture.has_write(2, 500));
    }
}
