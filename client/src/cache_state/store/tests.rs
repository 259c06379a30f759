use super::*;

const MAX_AGE: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

/// Returns an empty store that has received all invalidations so far, and the current time.
fn synced_store(bytes_max: usize) -> (CacheStore, Instant) {
    let (mut store, start) = (CacheStore::new(bytes_max, MAX_AGE), Instant::now());
    store.invalidate(None, start);
    (store, start)
}

fn respond(
    store: &mut CacheStore,
    reservation: SlotReservation,
    key: &str,
    value: &str,
    ttl_ms: u64,
) {
    let sibling = wire::Sibling {
        value: value.to_owned().into(),
        expires_at_ms: ttl_ms,
        expires_in_ms: ttl_ms,
        ..wire::Sibling::default()
    };
    let get = wire::GetResponse {
        siblings: vec![sibling],
        ..wire::GetResponse::default()
    };
    let (entry, bytes) = copy_response(key.to_owned().into(), &get).unwrap();
    store.fill(reservation, entry, bytes);
}

fn reserve(store: &mut CacheStore, key: &str, now: Instant) -> SlotReservation {
    store.reserve(Some(&key.to_owned().into()), now).unwrap()
}

fn read(store: &mut CacheStore, key: &str, value: &str, now: Instant) {
    let reservation = reserve(store, key, now);
    respond(store, reservation, key, value, 0);
}

fn is_hit(store: &mut CacheStore, key: &str, now: Instant) -> bool {
    store.lookup(key.as_bytes(), now).is_some()
}

#[test]
fn entry_is_served_until_invalidated_or_max_age_after_the_last_poll() {
    let (mut store, start) = synced_store(1 << 20);
    read(&mut store, "k", "1", start);
    assert!(
        is_hit(&mut store, "k", start + MAX_AGE) && !is_hit(&mut store, "k", start + MAX_AGE + MS)
    );
    store.invalidate(Some(&["other".into()]), start + MAX_AGE * 9);
    let entry = store
        .lookup(b"k", start + MAX_AGE * 9 + MS)
        .unwrap()
        .to_entry();
    assert_eq!(entry.staleness, Some(MS));
    store.invalidate(Some(&["k".into()]), start + MAX_AGE * 9);
    assert!(!is_hit(&mut store, "k", start + MAX_AGE * 9));
    assert_eq!(store.stats().bytes, 0);
}

#[test]
fn no_hits_between_a_failed_poll_and_the_next_successful_one() {
    let (mut store, start) = synced_store(1 << 20);
    read(&mut store, "k", "1", start);
    store.suspend_hits();
    assert!(!is_hit(&mut store, "k", start));
    store.invalidate(Some(&[]), start);
    assert!(is_hit(&mut store, "k", start));
}

#[test]
fn response_is_not_cached_if_its_key_was_invalidated_in_flight() {
    for keys in [Some(&["k".into()][..]), None] {
        let (mut store, start) = synced_store(1 << 20);
        let slow = reserve(&mut store, "k", start);
        store.invalidate(keys, start);
        let later = reserve(&mut store, "k", start);
        respond(&mut store, slow, "k", "old", 0);
        assert!(!is_hit(&mut store, "k", start));
        respond(&mut store, later, "k", "new", 0);
        assert_eq!(
            store
                .lookup(b"k", start)
                .unwrap()
                .to_entry()
                .value()
                .unwrap(),
            "new"
        );
    }
}

#[test]
fn cached_ttl_counts_down_and_expired_entry_is_a_miss() {
    let (mut store, start) = synced_store(1 << 20);
    let reservation = reserve(&mut store, "k", start);
    respond(&mut store, reservation, "k", "1", 100);
    let entry = store.lookup(b"k", start + MS * 60).unwrap().to_entry();
    assert_eq!(entry.expiry(0).unwrap().left, MS * 40);
    assert!(!is_hit(&mut store, "k", start + MS * 100));
}

#[test]
fn least_recently_used_entry_is_evicted_and_oversized_entry_is_not_cached() {
    let (mut store, start) = synced_store(2000);
    read(&mut store, "a", "1", start);
    read(&mut store, "b", "1", start);
    assert!(is_hit(&mut store, "a", start));
    read(&mut store, "c", "1", start);
    assert_eq!(
        ["b", "a", "c"].map(|key| is_hit(&mut store, key, start)),
        [false, true, true]
    );
    read(&mut store, "large", &"x".repeat(2000), start);
    assert!(!is_hit(&mut store, "large", start) && is_hit(&mut store, "c", start));
    for key in 0..100 {
        reserve(&mut store, &format!("never answered {key}"), start);
        assert!(store.stats().bytes <= 2000);
    }
}
