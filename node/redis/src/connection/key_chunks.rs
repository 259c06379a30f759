//! Splits a command with many keys into chunks that run sequentially, each as one transaction. For
//! example, a client that clears a cache deletes thousands of keys with one command.
//!
//! `MSET` and the commands inside `MULTI` are never split. They run as one transaction, and its
//! limits apply.

use bytes::Bytes;

use crate::protocol::reply::Reply;

/// The maximum number of keys in one chunk of a split command. One transaction can hold this many
/// keys together with the comparisons that check that they are unchanged.
const CHUNK_KEYS_MAX: usize = 1_000;

/// The commands whose keys may be split into several transactions, each with a flag that is true if
/// the command writes.
const SPLITTABLE_COMMANDS: [(&str, bool); 5] = [
    ("del", true),
    ("exists", false),
    ("mget", false),
    ("touch", false),
    ("unlink", true),
];

/// Splits a command's keys into chunks, and returns the argument list for each chunk. Returns
/// `None` if the command cannot or need not be split.
pub(super) fn split_into_chunks(name: &str, args: &[Bytes]) -> Option<Vec<Vec<Bytes>>> {
    let (command, keys) = args.split_first()?;

    let chunk = |keys: &[Bytes]| std::iter::once(command).chain(keys).cloned().collect();
    needs_chunks(name, args).then(|| keys.chunks(CHUNK_KEYS_MAX).map(chunk).collect())
}

pub(super) fn needs_chunks(name: &str, args: &[Bytes]) -> bool {
    args.len() > CHUNK_KEYS_MAX + 1
        && SPLITTABLE_COMMANDS
            .iter()
            .any(|(splittable, _)| *splittable == name)
}

/// Combines the replies to the chunks of a split command into one reply, by summing integers and
/// concatenating arrays.
pub(super) fn merge_replies(replies: Vec<Reply>) -> Reply {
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
pub(super) fn chunk_error(name: &str, chunks_done: usize, error: Reply) -> Reply {
    let writes = SPLITTABLE_COMMANDS
        .iter()
        .any(|(splittable, writes)| *splittable == name && *writes);
    let Reply::Error(cause) = &error else {
        return error;
    };
    if !writes || chunks_done == 0 {
        return error;
    }
    let keys = chunks_done * CHUNK_KEYS_MAX;
    Reply::error(format!(
        "UNKNOWN the first {keys} keys were deleted, but the outcome for the remaining keys is unknown: {cause}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_args(name: &'static str, keys: usize) -> Vec<Bytes> {
        let keys = (0..keys).map(|key| Bytes::from(format!("k{key}")));
        std::iter::once(Bytes::from_static(name.as_bytes()))
            .chain(keys)
            .collect()
    }

    #[test]
    fn only_commands_with_many_keys_are_split() {
        assert_eq!(
            split_into_chunks("del", &command_args("del", CHUNK_KEYS_MAX)),
            None
        );
        let chunks =
            split_into_chunks("del", &command_args("del", 2 * CHUNK_KEYS_MAX + 1)).unwrap();
        let lengths: Vec<usize> = chunks.iter().map(Vec::len).collect();
        assert_eq!(lengths, [CHUNK_KEYS_MAX + 1, CHUNK_KEYS_MAX + 1, 2]);
        assert_eq!(
            split_into_chunks("mset", &command_args("mset", 2 * CHUNK_KEYS_MAX)),
            None
        );
    }

    #[test]
    fn chunk_replies_are_merged() {
        let numbers = vec![Reply::Number(1_000), Reply::Number(7)];
        assert_eq!(merge_replies(numbers), Reply::Number(1_007));
        let lists = vec![Reply::List(vec![Reply::Null]), Reply::List(vec![Reply::OK])];
        assert_eq!(
            merge_replies(lists),
            Reply::List(vec![Reply::Null, Reply::OK])
        );
    }

    #[test]
    fn error_reports_keys_that_were_already_deleted() {
        let error = || Reply::error("UNAVAILABLE no majority");
        assert_eq!(chunk_error("del", 0, error()), error());
        assert_eq!(chunk_error("mget", 3, error()), error());
        let Reply::Error(message) = chunk_error("del", 2, error()) else {
            panic!("no error")
        };
        assert!(
            message.starts_with("UNKNOWN the first 2000 keys were deleted"),
            "{message}"
        );
    }
}
