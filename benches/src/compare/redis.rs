//! A Redis client for `SET`, `WAIT` and `GET`, which adds as little CPU time to a measurement as
//! possible.

use std::io::Write as _;

use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;

use super::store::StoreError;

/// How long `WAIT` waits for the replicas, in milliseconds.
const WAIT_TIMEOUT_MS: &[u8] = b"2000";

/// A connection to a Redis server. It must not be used after an error, because replies may be left
/// unread.
pub(super) struct RedisClient<S = TcpStream> {
    stream: BufReader<S>,
    /// The number of replicas that must acknowledge each `SET`.
    wait_replicas: u32,
    buffer: Vec<u8>,
}

impl RedisClient {
    pub(super) async fn connect(addr: &str, wait_replicas: u32) -> Result<Self, StoreError> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(Self::new(stream, wait_replicas))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> RedisClient<S> {
    fn new(stream: S, wait_replicas: u32) -> Self {
        Self {
            stream: BufReader::new(stream),
            wait_replicas,
            buffer: Vec::new(),
        }
    }

    /// Sends `SET`, and `WAIT` in the same pipeline if replicas must acknowledge it.
    pub(super) async fn set(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let required = self.wait_replicas;
        self.buffer.clear();
        self.encode(&[b"SET", key, value])?;
        if required > 0 {
            self.encode(&[b"WAIT", required.to_string().as_bytes(), WAIT_TIMEOUT_MS])?;
        }
        self.stream.write_all(&self.buffer).await?;
        self.read_line('+').await?;
        if required > 0 {
            let acknowledged: u32 = self.read_line(':').await?.parse()?;
            if acknowledged < required {
                return Err(format!(
                    "only {acknowledged} of {required} replicas acknowledged a write"
                )
                .into());
            }
        }
        Ok(())
    }

    /// Reads a key, and returns whether it exists.
    pub(super) async fn get(&mut self, key: &[u8]) -> Result<bool, StoreError> {
        self.buffer.clear();
        self.encode(&[b"GET", key])?;
        self.stream.write_all(&self.buffer).await?;
        let length = self.read_line('$').await?;
        if length == "-1" {
            return Ok(false);
        }
        self.buffer
            .resize(length.parse::<usize>()? + "\r\n".len(), 0);
        self.stream.read_exact(&mut self.buffer).await?;
        Ok(true)
    }

    fn encode(&mut self, command: &[&[u8]]) -> std::io::Result<()> {
        write!(self.buffer, "*{}\r\n", command.len())?;
        for argument in command {
            write!(self.buffer, "${}\r\n", argument.len())?;
            self.buffer.extend_from_slice(argument);
            self.buffer.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Reads a reply line of the type that `prefix` denotes, and returns the rest of it.
    async fn read_line(&mut self, prefix: char) -> Result<String, StoreError> {
        let mut line = String::new();
        if self.stream.read_line(&mut line).await? == 0 {
            return Err("the server closed the connection".into());
        }
        let line = line.trim_end();
        let rest = line.strip_prefix(prefix);
        Ok(rest
            .ok_or_else(|| format!("unexpected reply: {line}"))?
            .to_owned())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{Join, join};

    use super::*;

    /// Returns a client that reads `replies` as its input and records its requests.
    fn client(replies: &'static str) -> RedisClient<Join<&'static [u8], Vec<u8>>> {
        RedisClient::new(join(replies.as_bytes(), Vec::new()), 2)
    }

    #[tokio::test]
    async fn set_waits_for_replicas_and_get_consumes_the_whole_value() {
        let mut client = client("+OK\r\n:2\r\n$4\r\na\r\nb\r\n$-1\r\n");
        client.set(b"k", b"v").await.unwrap();
        let expected = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n*3\r\n$4\r\nWAIT\r\n$1\r\n2\r\n$4\r\n2000\r\n";
        assert_eq!(client.stream.get_ref().writer(), expected.as_bytes());
        assert!(client.get(b"k").await.unwrap());
        assert!(!client.get(b"missing").await.unwrap());
    }

    #[tokio::test]
    async fn write_fails_unless_fully_acknowledged() {
        for (replies, expected) in [
            ("+OK\r\n:1\r\n", "only 1 of 2 replicas"),
            ("-READONLY replica\r\n", "unexpected reply: -READONLY"),
            ("+OK\r\n", "closed the connection"),
        ] {
            let error = client(replies).set(b"k", b"v").await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
