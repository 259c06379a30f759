//! Tests for views over several shards, and for the view barrier, which withholds responses while a
//! view is being opened so that the snapshot is consistent.

use super::*;

#[test]
fn view_over_two_leaders_is_consistent_whichever_shard_anchors_a_concurrent_transaction() {
    for shards in [[0, 1], [1, 0]] {
        let mut world = TransactionCluster::new();
        world.script.delay_if = Some(is_pin);
        let coordinator = world.leader(0);
        let opening = world.open_view(coordinator);
        let transaction = world.transact(&shards, "new");
        assert!(world.take_response(opening).is_none());
        assert!(
            world.take_response(transaction).is_none(),
            "what happened after a pin is not told"
        );
        world.release_delayed();
        let view = world.expect_view(opening);
        assert!(matches!(
            world.take_response(transaction),
            Some(Ok(Response::Transacted(_)))
        ));
        assert_eq!(
            world.view_values(&view, &[0, 1]),
            ["old", "old"],
            "{shards:?}"
        );
        let later = world.open_view(coordinator);
        let later = world.expect_view(later);
        assert_eq!(world.view_values(&later, &[0, 1]), ["new", "new"]);
        assert_eq!(
            world.view_values(&view, &[0, 1]),
            ["old", "old"],
            "a view does not change"
        );
    }
}

#[test]
fn view_includes_a_transaction_that_is_committed_but_not_yet_resolved() {
    let mut world = TransactionCluster::new();
    world.script.delay_if = Some(is_resolve);
    let transaction = world.transact(&[0, 1], "new");
    assert!(matches!(
        world.take_response(transaction),
        Some(Ok(Response::Transacted(_)))
    ));
    let opening = world.open_view(0);
    let view = world.expect_view(opening);
    let (anchor, participant) = (world.read_view(&view, 0), world.read_view(&view, 1));
    assert_eq!(world.expect_value(anchor).unwrap(), "new");
    assert!(world.take_response(participant).is_none(), "it waits");
    world.release_delayed();
    assert_eq!(world.expect_value(participant).unwrap(), "new");
}

#[test]
fn stale_leader_cannot_open_a_view() {
    let mut world = TransactionCluster::new();
    let old = world.leader(1);
    world.script.raft_isolated = Some(old);
    let other = (old + 1) % NODES;
    while world
        .leader_seen_by(other, 1)
        .is_none_or(|leader| leader == old)
    {
        assert_eq!(
            world.leader_seen_by(old, 1),
            Some(old),
            "it stepped down too early"
        );
        world.run(TICK_MS);
    }
    let opening = world.open_view(old);
    world.run(LONG_MS);
    let rejected = world.take_response(opening);
    assert!(matches!(rejected, Some(Err(_))), "{rejected:?}");
    world.script.raft_isolated = None;
    world.run(LONG_MS);
    let opening = world.open_view(old);
    world.expect_view(opening);
}

#[test]
fn view_barrier_is_released_quickly_after_the_coordinator_crashes() {
    let mut world = TransactionCluster::new();
    world.crash_at = Some(Mark::ViewAllPinned);
    let coordinator = world.leader(0);
    world.open_view(coordinator);
    assert_eq!(world.crashed, Some(coordinator));
    let write = world.put(&shard_key(1), "new");
    assert!(world.take_response(write).is_none(), "held back");
    world.run(3 * TICK_MS);
    assert!(matches!(
        world.take_response(write),
        Some(Ok(Response::Written(_)))
    ));
}

#[test]
fn view_opens_although_every_confirmation_takes_longer_than_the_usual_barrier() {
    let mut world = TransactionCluster::new();
    world.script.delay_if = Some(|_, Envelope { message, .. }| {
        matches!(
            internal_request(message),
            Some(InternalRequest::ViewConfirm { .. })
        )
    });

    let opening = world.open_view(world.leader(0));
    assert!(!world.intercepted.is_empty());
    for _ in 0..4 {
        world.run(4 * TICK_MS);
        world.release(|_| true);
        world.deliver_all();
    }

    let opened = world.take_response(opening);
    assert!(
        matches!(opened, Some(Ok(Response::ViewOpened(_)))),
        "{opened:?}"
    );
}

#[test]
fn concurrent_views_agree_on_the_order_of_two_writes() {
    let mut world = TransactionCluster::new();
    world.script.delay_if = Some(is_pin);
    let coordinators = [world.leader(0), world.leader(1)];
    let openings = coordinators.map(|node| world.open_view(node));
    let writes = [0, 1].map(|shard| world.put(&shard_key(shard), "new"));
    world.release_delayed();
    world.run(1_000);
    for write in writes {
        assert!(matches!(
            world.take_response(write),
            Some(Ok(Response::Written(_)))
        ));
    }
    let views = openings.map(|opening| world.expect_view(opening));
    let seen = views.map(|view| world.view_values(&view, &[0, 1]));
    let fork = [["old", "new"], ["new", "old"]];
    let forked = fork.iter().all(|pair| seen.iter().any(|seen| seen == pair));
    assert!(!forked, "each view shows what the other does not: {seen:?}");
}

#[test]
fn view_that_includes_a_write_withheld_for_another_view_opens_after_that_view() {
    let mut world = TransactionCluster::new();
    let coordinators = [world.leader(0), world.leader(1)];
    world.script.delay_if = Some(is_pin);
    let first = world.open_view(coordinators[0]);
    let write = world.put(&shard_key(0), "new");
    world.script.delay_if = None;
    // A view that is opened now includes the write that the first view excludes.
    let second = world.open_view(coordinators[1]);
    assert!(world.take_response(write).is_none(), "held back");
    assert!(
        world.take_response(second).is_none(),
        "so is the view that shows it"
    );
    world.release_delayed();
    world.run(1_000);
    let views = [first, second].map(|opening| world.expect_view(opening));
    let seen = views.map(|view| world.view_values(&view, &[0]).remove(0));
    assert_eq!(seen, ["old", "new"]);
}

#[test]
fn read_that_waited_for_a_lock_does_not_expose_a_write_withheld_for_a_view() {
    let mut world = TransactionCluster::new();
    world.script.delay_if = Some(is_resolve);
    world.transact(&[0, 1], "new");
    let participant = world.leader(1);
    let read = world.read(participant, 1, ReadLevel::Linearizable);
    assert!(world.take_response(read).is_none(), "it waits");
    // Pin a view on this node but not yet on the others. Then make one turn apply both the
    // transaction's resolution and a later write.
    let resolutions = std::mem::take(&mut world.intercepted);
    world.script.delay_if = Some(is_pin_or_raft_to_second_leader);
    let opening = world.open_view(participant);
    world.messages.extend(resolutions);
    world.deliver_all();
    let write = world.put(&shard_key(1), "later");
    world.script.delay_if = Some(is_pin);
    let delayed = std::mem::take(&mut world.intercepted);
    let (pins, raft): (Vec<_>, Vec<_>) = delayed
        .into_iter()
        .partition(|Envelope { message, .. }| internal_request(message).is_some());
    world.messages.extend(raft.into_iter().rev());
    world.deliver_all();
    assert!(world.take_response(write).is_none(), "held back");
    assert_eq!(world.expect_value(read).unwrap(), "new");
    world.intercepted = pins;
    world.release_delayed();
    let view = world.expect_view(opening);
    assert_eq!(world.view_values(&view, &[1]), ["new"]);
    assert!(matches!(
        world.take_response(write),
        Some(Ok(Response::Written(_)))
    ));
}

/// If `message` is a `ViewPin` request, which asks a shard to keep its current state for a
/// multi-shard snapshot, returns that shard. Otherwise returns `None`.
fn pinned_shard(message: &PeerMessage) -> Option<u16> {
    if let Some(InternalRequest::ViewPin { shard, .. }) = internal_request(message) {
        Some(shard.0)
    } else {
        None
    }
}

#[test]
fn pin_that_times_out_and_is_taken_again_does_not_produce_an_inconsistent_view() {
    // A node that leads no shard coordinates the view. Another node leads the two shards `first`
    // and `second`, and the third node leads `other`.
    let find_roles = |world: &TransactionCluster| {
        let leaders = [0, 1, 2, 3].map(|shard| world.leader(shard));
        let coordinator = (0..NODES).find(|node| !leaders.contains(node))?;
        let first_index = leaders
            .iter()
            .position(|node| leaders.iter().filter(|other| *other == node).count() > 1)?;
        let second = (first_index + 1..4).find(|shard| leaders[*shard] == leaders[first_index])?;
        let other = (0..4).find(|shard| leaders[*shard] != leaders[first_index])?;
        let shard = |index: usize| u16::try_from(index).unwrap();
        Some((coordinator, shard(first_index), shard(second), shard(other)))
    };
    let candidate = (0..20)
        .map(TransactionCluster::with_follower_only_node)
        .find(|world| find_roles(world).is_some());
    let mut world = candidate.unwrap();
    let (coordinator, first, second, other) = find_roles(&world).unwrap();
    for shard in 0..SHARDS {
        world.put(&shard_key(shard), "old");
    }
    world.script.delay_if = Some(is_pin);
    let opening = world.open_view(coordinator);
    let (early, late): (Vec<_>, Vec<_>) = std::mem::take(&mut world.intercepted)
        .into_iter()
        .partition(|Envelope { message, .. }| pinned_shard(message) == Some(first));
    assert!(
        late.iter()
            .any(|Envelope { message, .. }| pinned_shard(message) == Some(second))
    );
    world.messages.extend(early);
    world.deliver_all();
    world.run(3 * TICK_MS);
    // The pin of `first` has timed out by now. Commit a transaction, then deliver the remaining pin
    // requests.
    world.script.delay_if = Some(is_resolve);
    let transaction = world.transact(&[first, other], "new");
    assert!(matches!(
        world.take_response(transaction),
        Some(Ok(Response::Transacted(_)))
    ));
    world.messages.extend(late);
    world.deliver_all();
    let opened = world.take_response(opening);
    world.release_delayed();
    if let Some(Ok(Response::ViewOpened(view))) = opened {
        let seen = world.view_values(&view, &[first, other]);
        assert_eq!(seen[0], seen[1], "in all of its shards or in none");
    }
}
