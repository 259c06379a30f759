//! The Redis commands of the experiment. A *pair* is two keys, of which exactly one has a token. Each move passes
//! the token to the other key, so that every second move restores both values.

/// The way in which a pair stores its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    /// The value 1 instead of 0.
    Flag,
    /// The existence of the key.
    Key,
    ListElement,
    SetMember,
    SortedSetMember,
    HashField,
}

const TOKENS: [Token; 6] = [
    Token::ListElement,
    Token::Flag,
    Token::SetMember,
    Token::Key,
    Token::SortedSetMember,
    Token::HashField,
];

/// Runs the command in `ARGV` on both keys.
const READ_SCRIPT: &str = "local function read(key) return redis.call(ARGV[1], key, unpack(ARGV, 2)) end \
    return {read(KEYS[1]), read(KEYS[2])}";

/// A sequence of commands that is sent as one pipeline.
pub(super) type Commands = Vec<Vec<String>>;

/// Two keys that pass a token between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair(pub(super) usize);

impl Pair {
    fn token(self) -> Token {
        TOKENS
            .get(self.0 % TOKENS.len())
            .copied()
            .unwrap_or(Token::Flag)
    }

    fn key(self, side: u64) -> String {
        format!("pair:{}:{}", self.0, side % 2)
    }

    /// Returns the transaction for move `number`. Move 0 creates the token. Another member keeps each collection
    /// from being deleted, so that only its contents change.
    pub(super) fn move_token(self, number: u64) -> Commands {
        let (to, from) = (self.key(number), self.key(number + 1));
        let lines = match self.token() {
            Token::Flag => return parse(&[format!("MSET {from} 0 {to} 1")]),
            Token::Key if number == 0 => return parse(&[format!("SET {to} 1")]),
            Token::Key => return parse(&[format!("RENAME {from} {to}")]),
            Token::ListElement => [format!("LREM {from} 1 t"), format!("RPUSH {to} t")],
            Token::SetMember => [format!("SREM {from} t"), format!("SADD {to} t other")],
            Token::SortedSetMember => [format!("ZREM {from} t"), format!("ZADD {to} 1 t 2 other")],
            Token::HashField => [format!("HDEL {from} t"), format!("HSET {to} t 1 other 1")],
        };
        in_multi(lines)
    }

    /// Returns a read of both keys whose last two reply elements are their numbers of tokens. `form` selects
    /// among `MULTI`, a script and a single command.
    pub(super) fn read(self, form: u32) -> Commands {
        let (first, second) = (self.key(0), self.key(1));
        let (name, arguments) = match self.token() {
            Token::Flag | Token::Key if form.is_multiple_of(3) => {
                return parse(&[format!("MGET {first} {second}")]);
            }
            Token::Flag => ("GET", ""),
            Token::Key => ("EXISTS", ""),
            Token::ListElement => ("LLEN", ""),
            Token::SetMember => ("SISMEMBER", "t"),
            Token::SortedSetMember => ("ZCOUNT", "1 1"),
            Token::HashField => ("HEXISTS", "t"),
        };

        if form.is_multiple_of(2) {
            return in_multi([first, second].map(|key| format!("{name} {key} {arguments}")));
        }
        let script = ["EVAL".to_owned(), READ_SCRIPT.to_owned()].into_iter();
        let rest = words(&format!("2 {first} {second} {name} {arguments}"));
        vec![script.chain(rest).collect()]
    }
}

/// Returns the numbers of tokens in the reply to [`Pair::read`], or `None` if it has none.
pub(super) fn parse_counts(reply: &[String]) -> Option<[u64; 2]> {
    let count = |element: &String| match element.as_str() {
        "$-1" => Some(0),
        number => number.trim_start_matches(':').parse().ok(),
    };
    let [first, second] = reply.last_chunk()?;
    Some([count(first)?, count(second)?])
}

fn in_multi([first, second]: [String; 2]) -> Commands {
    parse(&["MULTI".to_owned(), first, second, "EXEC".to_owned()])
}

fn parse(lines: &[String]) -> Commands {
    lines.iter().map(|line| words(line)).collect()
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}
