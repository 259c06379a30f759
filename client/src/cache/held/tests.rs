use super::*;

const AGE: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

/// Returns an empty store that has received all invalidations so far, and the current time.
fn told(bytes_max: usize) -> (Held, Instant) {
    let (mut held, begin) = (Held::new(bytes_max, AGE), Instant::now());
    held.told(None, begin);
    (held, begin)
}

fn answer(held: &mut Held, ticket: Ticket, key: &str, value: &str, ttl_ms: u64) {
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
    let (entry, bytes) = apart(key.to_owned().into(), &get).unwrap();
    held.keep(ticket, entry, bytes);
}

fn ask(held: &mut Held, key: &str, now: Instant) -> Ticket {
    held.ask(Some(&key.to_owned().into()), now).unwrap()
}

fn read(held: &mut Held, key: &str, value: &str, now: Instant) {
    let ticket = ask(held, key, now);
    answer(held, ticket, key, value, 0);
}

fn has(held: &mut Held, key: &str, now: Instant) -> bool {
    held.find(key.as_bytes(), now).is_some()
}

#[test]
fn a_key_stays_for_as_long_as_the_zone_tells_of_others_and_no_longer_than_the_bound_without() {
    let (mut held, begin) = told(1 << 20);
    read(&mut held, "k", "1", begin);
    assert!(has(&mut held, "k", begin + AGE) && !has(&mut held, "k", begin + AGE + MS));
    held.told(Some(&["other".into()]), begin + AGE * 9);
    let shown = held.find(b"k", begin + AGE * 9 + MS).unwrap().shown();
    assert_eq!(shown.staleness, Some(MS));
    held.told(Some(&["k".into()]), begin + AGE * 9);
    assert!(!has(&mut held, "k", begin + AGE * 9));
    assert_eq!(held.stats().bytes, 0);
}

#[test]
fn nothing_is_answered_between_a_failure_and_the_next_word_of_the_zone() {
    let (mut held, begin) = told(1 << 20);
    read(&mut held, "k", "1", begin);
    held.doubt();
    assert!(!has(&mut held, "k", begin));
    held.told(Some(&[]), begin);
    assert!(has(&mut held, "k", begin));
}

#[test]
fn an_answer_that_a_change_has_overtaken_is_not_kept() {
    for keys in [Some(&["k".into()][..]), None] {
        let (mut held, begin) = told(1 << 20);
        let slow = ask(&mut held, "k", begin);
        held.told(keys, begin);
        let later = ask(&mut held, "k", begin);
        answer(&mut held, slow, "k", "old", 0);
        assert!(!has(&mut held, "k", begin));
        answer(&mut held, later, "k", "new", 0);
        assert_eq!(
            held.find(b"k", begin).unwrap().shown().value().unwrap(),
            "new"
        );
    }
}

#[test]
fn what_expires_has_less_and_less_time_and_is_asked_for_when_it_has_none() {
    let (mut held, begin) = told(1 << 20);
    let ticket = ask(&mut held, "k", begin);
    answer(&mut held, ticket, "k", "1", 100);
    let shown = held.find(b"k", begin + MS * 60).unwrap().shown();
    assert_eq!(shown.expiry(0).unwrap().left, MS * 40);
    assert!(!has(&mut held, "k", begin + MS * 100));
}

#[test]
fn what_was_read_longest_ago_makes_room_and_what_is_larger_than_all_takes_none() {
    let (mut held, begin) = told(2000);
    read(&mut held, "a", "1", begin);
    read(&mut held, "b", "1", begin);
    assert!(has(&mut held, "a", begin));
    read(&mut held, "c", "1", begin);
    assert_eq!(
        ["b", "a", "c"].map(|key| has(&mut held, key, begin)),
        [false, true, true]
    );
    read(&mut held, "large", &"x".repeat(2000), begin);
    assert!(!has(&mut held, "large", begin) && has(&mut held, "c", begin));
    for key in 0..100 {
        ask(&mut held, &format!("never answered {key}"), begin);
        assert!(held.stats().bytes <= 2000);
    }
}
