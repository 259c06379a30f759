//! Splits a command with many keys into chunks that run sequentially, each as one transaction. For
//! example, a client that clears a cache deletes thousands of keys with one command.
//!
//! `MSET` and the commands inside `MULTI` are never split. They run as one transaction, and its
//! limits apply.

use bytes::Bytes;

use super::reply::Reply;

/// The maximum number of keys in a chunk. One transaction can hold this many keys together with
/// their comparisons.
const KEYS_MAX: usize = 1_000;

/// The commands that may be split, each with a flag that is true if the command writes.
const IN_PARTS: [(&str, bool); 5] = [
    ("del", true),
    ("exists", false),
    ("mget", false),
    ("touch", false),
    ("unlink", true),
];

/// Returns the arguments of each chunk, or `None` if the command cannot or need not be split.
pub(super) fn of(name: &str, words: &[Bytes]) -> Option<Vec<Vec<Bytes>>> {
    let (command, keys) = words.split_first()?;
    let is_parted = IN_PARTS.iter().any(|(parted, _)| *parted == name);
    let part = |keys: &[Bytes]| std::iter::once(command).chain(keys).cloned().collect();
    (is_parted && keys.len() > KEYS_MAX).then(|| keys.chunks(KEYS_MAX).map(part).collect())
}

/// Combines the replies of all chunks into one reply, by summing integers and concatenating arrays.
pub(super) fn joined(replies: Vec<Reply>) -> Reply {
    let mut sum = 0_i64;
    let mut list = Vec::new();
    for reply in replies {
        if let Reply::Number(number) = reply {
            sum = sum.saturating_add(number);
        } else if let Reply::List(values) = reply {
            list.extend(values);
        } else {
            return reply;
        }
    }
    if list.is_empty() {
        Reply::Number(sum)
    } else {
        Reply::List(list)
    }
}

/// Returns the reply for a command of which one chunk failed with `error`. If earlier chunks have
/// already deleted keys, the reply reports that.
pub(super) fn refused(name: &str, parts_done: usize, refusal: Reply) -> Reply {
    let changes = IN_PARTS
        .iter()
        .any(|(parted, changes)| *parted == name && *changes);
    let Reply::Error(why) = &refusal else {
        return refusal;
    };
    if !changes || parts_done == 0 {
        return refusal;
    }
    let keys = parts_done * KEYS_MAX;
    Reply::error(format!(
        "UNKNOWN the first {keys} keys were deleted, but the outcome for the remaining keys is unknown: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(name: &'static str, keys: usize) -> Vec<Bytes> {
        let keys = (0..keys).map(|key| Bytes::from(format!("k{key}")));
        std::iter::once(Bytes::from_static(name.as_bytes()))
            .chain(keys)
            .collect()
    }

    #[test]
    fn many_keys_go_in_parts_and_few_as_one() {
        assert_eq!(of("del", &words("del", KEYS_MAX)), None);
        let parts = of("del", &words("del", 2 * KEYS_MAX + 1)).unwrap();
        let lengths: Vec<usize> = parts.iter().map(Vec::len).collect();
        assert_eq!(lengths, [KEYS_MAX + 1, KEYS_MAX + 1, 2]);
        assert_eq!(of("mset", &words("mset", 2 * KEYS_MAX)), None);
    }

    #[test]
    fn parts_are_answered_as_one() {
        let numbers = vec![Reply::Number(1_000), Reply::Number(7)];
        assert_eq!(joined(numbers), Reply::Number(1_007));
        let lists = vec![
            Reply::List(vec![Reply::Nothing]),
            Reply::List(vec![Reply::OK]),
        ];
        assert_eq!(joined(lists), Reply::List(vec![Reply::Nothing, Reply::OK]));
    }

    #[test]
    fn whoever_deleted_some_keys_is_told_so() {
        let why = || Reply::error("UNAVAILABLE no majority");
        assert_eq!(refused("del", 0, why()), why());
        assert_eq!(refused("mget", 3, why()), why());
        let Reply::Error(told) = refused("del", 2, why()) else {
            panic!("no error")
        };
        assert!(
            told.starts_with("UNKNOWN the first 2000 keys were deleted"),
            "{told}"
        );
    }
}
