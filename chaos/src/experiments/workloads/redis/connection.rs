//! A minimal Redis client that never resends a command. The check that commands take effect at most
//! once relies on this, and client libraries do not guarantee it.

use std::fmt::Write as _;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The timeout for connecting and for a reply. It is longer than the time for which a node retries
/// a command.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection to the Redis port of one node.
pub(in crate::experiments::workloads) struct NonRetryingConnection(BufReader<TcpStream>);

impl NonRetryingConnection {
    pub(in crate::experiments::workloads) async fn open(addr: &str) -> io::Result<Self> {
        let stream = timeout(REPLY_TIMEOUT, TcpStream::connect(addr)).await??;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends commands as one pipeline, and returns the elements of all replies. A bulk string is
    /// returned without its header, and any other element is returned with its type prefix. Strings
    /// must not contain line breaks.
    pub(in crate::experiments::workloads) async fn call(
        &mut self,
        commands: &[Vec<String>],
    ) -> io::Result<Vec<String>> {
        let mut request = String::new();
        for command in commands {
            write!(request, "*{}\r\n", command.len()).map_err(io::Error::other)?;
            for arg in command {
                write!(request, "${}\r\n{arg}\r\n", arg.len()).map_err(io::Error::other)?;
            }
        }
        let exchange = async {
            self.0.write_all(request.as_bytes()).await?;
            self.read_elements(commands.len()).await
        };
        timeout(REPLY_TIMEOUT, exchange).await?
    }

    async fn read_elements(&mut self, mut pending: usize) -> io::Result<Vec<String>> {
        let mut elements = Vec::new();
        while pending > 0 {
            pending -= 1;
            let line = self.read_line().await?;
            let length = |prefix| line.strip_prefix(prefix)?.parse::<usize>().ok();
            if let Some(length) = length('*') {
                pending += length;
            } else if length('$').is_some() {
                elements.push(self.read_line().await?);
            } else {
                elements.push(line);
            }
        }
        Ok(elements)
    }

    async fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let line = line
            .strip_suffix("\r\n")
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(line.to_owned())
    }
}
