//! One process that competes for the lease. In a loop, it checks with the register whether to
//! continue, acquires the lease, sends actions with its fencing token, reports that it is done, and
//! releases the lease.
//!
//! It deliberately behaves like a careless program: once it knows that it holds the lease, it sends
//! its actions, no matter how long it was paused in between.

use std::process::ExitCode;
use std::time::Duration;

use meridian_client::{Client, Lease, LeaseOptions};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::ContendArgs;

/// The name of the lease for which all contenders compete.
const NAME: &str = "the lock";
/// How long a contender waits for the lease before it checks again whether to continue.
const WAIT: Duration = Duration::from_secs(20);
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of actions that a holder sends per acquisition.
const ACTS: u32 = 3;
/// The pause after a failed acquisition.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs one contender until the register signals that the experiment is over.
#[expect(
    clippy::print_stderr,
    reason = "what a child process says of its failure"
)]
pub fn contend(args: &ContendArgs) -> ExitCode {
    let outcome = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())
        .and_then(|runtime| runtime.block_on(contend_on(args)));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("contender {}: {why}", args.number);
            ExitCode::FAILURE
        }
    }
}

async fn contend_on(args: &ContendArgs) -> Result<(), String> {
    let mut register = Line::to(args).await?;
    let client = Client::builder()
        .endpoints(args.endpoints.clone())
        .stay_in_zone()
        .timeout(CALL_TIME_MAX)
        .connect()
        .await
        .map_err(|error| error.to_string())?;
    let options = LeaseOptions {
        ttl: Duration::from_millis(args.ttl_ms),
        wait: WAIT,
        op_id: None,
    };
    while register.ask("ask").await? == "go" {
        match client.lease(NAME, &options).await {
            Ok(lease) => act(&mut register, lease).await?,
            Err(_another_holds_it_or_nobody_knows) => tokio::time::sleep(PAUSE).await,
        }
    }
    Ok(())
}

async fn act(register: &mut Line, lease: Lease) -> Result<(), String> {
    let token = lease.token();
    register.ask(&format!("held {token}")).await?;
    for _ in 0..ACTS {
        // The register may pause this process before or after it responds.
        register.ask(&format!("act {token}")).await?;
    }
    let how = if lease.is_lost() { "lost" } else { "kept" };
    register.ask(&format!("done {token} {how}")).await?;
    // Ignore the error: a lease that cannot be released expires.
    drop(lease.end().await);
    Ok(())
}

/// The connection to the register. Each request and each response is one line of text.
struct Line {
    stream: BufReader<UnixStream>,
}

impl Line {
    async fn to(args: &ContendArgs) -> Result<Self, String> {
        let stream = UnixStream::connect(&args.register)
            .await
            .map_err(|error| error.to_string())?;
        let mut line = Self {
            stream: BufReader::new(stream),
        };
        let pid = std::process::id();
        line.ask(&format!("hello {} {pid}", args.number)).await?;
        Ok(line)
    }

    async fn ask(&mut self, question: &str) -> Result<String, String> {
        let question = format!("{question}\n");
        let mut answer = String::new();
        let asked = async {
            self.stream.write_all(question.as_bytes()).await?;
            self.stream.read_line(&mut answer).await
        };
        asked.await.map_err(|error| error.to_string())?;
        Ok(answer.trim_end().to_owned())
    }
}
