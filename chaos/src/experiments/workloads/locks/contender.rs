//! One process that competes for the lease in the lock experiment. The lease protects a test
//! resource, the fenced register, which also coordinates the experiment. In a loop, the process
//! asks the register whether to continue, acquires the lease, sends actions (accesses that carry
//! its fencing token) to the register, reports that it is done, and releases the lease.
//!
//! It deliberately behaves like a careless program: once it knows that it holds the lease, it sends
//! its actions, no matter how long it was paused in between.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use meridian_client::{Client, Lease, LeaseOptions};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use crate::experiments::workloads::stage::KEYSPACE;

/// The name of the lease for which all contenders compete.
const LEASE_NAME: &str = "the lock";
/// How long a competing process waits for the lease before it checks again whether the experiment
/// is over.
const ACQUIRE_WAIT: Duration = Duration::from_secs(20);
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of times that a lease holder accesses the protected resource per acquisition.
const ACTIONS_PER_LEASE: u32 = 3;
/// The pause after a failed attempt to acquire the lease.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Arguments of one contender process.
#[derive(Clone, Debug, Args)]
pub struct ContendArgs {
    /// Comma-separated node addresses, each as HOST:PORT.
    #[arg(long, value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Unix socket of the test resource that checks fencing tokens.
    #[arg(long)]
    pub register: PathBuf,
    /// TTL of the lease, in milliseconds.
    #[arg(long)]
    pub ttl_ms: u64,
    /// Index of this process among the contenders.
    #[arg(long)]
    pub number: u32,
}

/// Runs one process that competes for the lease, until the parent process signals that the
/// experiment is over.
#[expect(
    clippy::print_stderr,
    reason = "what a child process says of its failure"
)]
pub fn contend(args: &ContendArgs) -> ExitCode {
    let outcome = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())
        .and_then(|runtime| runtime.block_on(run_contender(args)));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("contender {}: {message}", args.number);
            ExitCode::FAILURE
        }
    }
}

async fn run_contender(args: &ContendArgs) -> Result<(), String> {
    let mut register = RegisterConnection::connect(args).await?;
    let client = Client::builder()
        .endpoints(args.endpoints.clone())
        .stay_in_zone()
        .timeout(CALL_TIME_MAX)
        .connect()
        .await
        .map_err(|error| error.to_string())?
        .keyspace(KEYSPACE);
    let options = LeaseOptions {
        ttl: Duration::from_millis(args.ttl_ms),
        wait: ACQUIRE_WAIT,
        op_id: None,
    };
    while register.call("ask").await? == "go" {
        match client.lease(LEASE_NAME, &options).await {
            Ok(lease) => use_lease(&mut register, lease).await?,
            Err(_held_or_outcome_unknown) => tokio::time::sleep(FAILURE_PAUSE).await,
        }
    }
    Ok(())
}

async fn use_lease(register: &mut RegisterConnection, lease: Lease) -> Result<(), String> {
    let token = lease.token();
    register.call(&format!("held {token}")).await?;
    for _ in 0..ACTIONS_PER_LEASE {
        // The register may pause this process before or after it responds.
        register.call(&format!("act {token}")).await?;
    }
    let status = if lease.is_lost() { "lost" } else { "kept" };
    register.call(&format!("done {token} {status}")).await?;
    // Ignore the error: a lease that cannot be released expires.
    drop(lease.end().await);
    Ok(())
}

/// The connection to the fenced register, the test resource that the lease protects. Each request
/// and each response is one line of text.
struct RegisterConnection {
    stream: BufReader<UnixStream>,
}

impl RegisterConnection {
    async fn connect(args: &ContendArgs) -> Result<Self, String> {
        let stream = UnixStream::connect(&args.register)
            .await
            .map_err(|error| error.to_string())?;
        let mut connection = Self {
            stream: BufReader::new(stream),
        };
        let pid = std::process::id();
        connection
            .call(&format!("hello {} {pid}", args.number))
            .await?;
        Ok(connection)
    }

    async fn call(&mut self, request: &str) -> Result<String, String> {
        let request = format!("{request}\n");
        let mut response = String::new();
        let exchange = async {
            self.stream.write_all(request.as_bytes()).await?;
            self.stream.read_line(&mut response).await
        };
        exchange.await.map_err(|error| error.to_string())?;
        Ok(response.trim_end().to_owned())
    }
}
