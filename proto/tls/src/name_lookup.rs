//! Resolves host names, and shares slow lookups among the connections of a process.
//!
//! While the first name server is down, every lookup takes seconds. A connection attempt with a
//! shorter timeout would never succeed if each retry started a new lookup. A lookup therefore outlives
//! the attempt that started it, and its result is kept for a multiple of the time that it took.
//!
//! Memory bound: one entry for each name that was looked up in the last [`KEEP_MAX`].

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// A result is kept this many times as long as its lookup took.
const KEEP_FACTOR: u32 = 6;

/// Minimum time for which a result is kept, so that the connection that follows a lookup reuses it.
const KEEP_MIN: Duration = Duration::from_millis(250);

/// Maximum time for which a result is kept, so that a node that has moved is found again.
const KEEP_MAX: Duration = Duration::from_secs(30);

type BlockingLookup = fn(&str) -> io::Result<Vec<IpAddr>>;

/// The result of a lookup, or `None` while it runs.
type Progress = watch::Receiver<Option<Finished>>;

struct Finished {
    result: io::Result<Vec<IpAddr>>,
    keep_until: Instant,
}

/// The running and the recent lookups, by process id and name. A forked child must not wait for its
/// parent's lookups, because it has none of the parent's threads.
struct Resolver {
    lookups: Mutex<BTreeMap<(u32, String), Progress>>,
    look_up: BlockingLookup,
}

static SYSTEM: Resolver = Resolver::new(|host| {
    let addresses = (host, 0).to_socket_addrs()?;
    Ok(addresses.map(|address| address.ip()).collect())
});

/// Returns the addresses of `host`, which is a name or an IP address. The caller must apply its own
/// deadline.
///
/// # Errors
/// Fails if the name does not resolve.
pub async fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    match host.trim_start_matches('[').trim_end_matches(']').parse() {
        Ok(address) => Ok(vec![address]),
        Err(_is_a_name) => SYSTEM.resolve(host).await,
    }
}

impl Resolver {
    const fn new(look_up: BlockingLookup) -> Self {
        Self {
            lookups: Mutex::new(BTreeMap::new()),
            look_up,
        }
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut progress = self.join_or_start(host)?;
        let finished = progress.wait_for(Option::is_some).await;

        match finished.as_deref() {
            Ok(Some(Finished { result, .. })) => match result {
                Ok(addresses) => Ok(addresses.clone()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            },
            Ok(None) | Err(_) => Err(io::Error::other("the name lookup ended without a result")),
        }
    }

    fn join_or_start(&self, host: &str) -> io::Result<Progress> {
        // Waiting could deadlock, because the process may have been forked while the lock was held.
        let Ok(mut lookups) = self.lookups.try_lock() else {
            return self.start(host);
        };
        lookups.retain(|_, progress| is_usable(progress));

        let key = (std::process::id(), host.to_owned());
        if let Some(progress) = lookups.get(&key) {
            return Ok(progress.clone());
        }
        let progress = self.start(host)?;
        lookups.insert(key, progress.clone());
        Ok(progress)
    }

    /// Runs a lookup on a thread of its own, so that it does not delay the end of a runtime.
    fn start(&self, host: &str) -> io::Result<Progress> {
        let (sender, progress) = watch::channel(None);
        let (host, look_up) = (host.to_owned(), self.look_up);

        let thread = std::thread::Builder::new().name("name-lookup".to_owned());
        thread.spawn(move || {
            let started = Instant::now();
            let result = look_up(&host);
            let keep = (started.elapsed() * KEEP_FACTOR).clamp(KEEP_MIN, KEEP_MAX);
            let keep_until = Instant::now() + keep;
            sender.send_replace(Some(Finished { result, keep_until }));
        })?;
        Ok(progress)
    }
}

/// Returns whether a lookup is still running, or has succeeded recently.
fn is_usable(progress: &Progress) -> bool {
    let finished = progress.borrow();
    finished
        .as_ref()
        .is_none_or(|finished| finished.result.is_ok() && Instant::now() < finished.keep_until)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::*;

    #[tokio::test]
    async fn retry_joins_the_lookup_that_an_abandoned_attempt_has_started() {
        static ANSWER: Barrier = Barrier::new(2);
        static LOOKUPS: AtomicU8 = AtomicU8::new(0);
        let resolver = Resolver::new(|_| {
            let number = LOOKUPS.fetch_add(1, Ordering::Relaxed);
            ANSWER.wait();
            Ok(vec![Ipv4Addr::new(127, 0, 0, number).into()])
        });

        let abandoned = resolver.join_or_start("n1").unwrap();
        let mut retry = resolver.join_or_start("n1").unwrap();
        assert!(retry.same_channel(&abandoned));
        drop(abandoned);

        ANSWER.wait();
        assert!(retry.wait_for(Option::is_some).await.is_ok());
        assert_eq!(LOOKUPS.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn failed_lookup_is_reported_and_not_kept() {
        static LOOKUPS: AtomicU8 = AtomicU8::new(0);
        let resolver = Resolver::new(|_| {
            let number = LOOKUPS.fetch_add(1, Ordering::Relaxed);
            Err(io::Error::other(format!("failure {number}")))
        });

        for expected in ["failure 0", "failure 1"] {
            let error = resolver.resolve("n1").await.unwrap_err();
            assert_eq!(error.to_string(), expected);
        }
    }

    #[tokio::test]
    async fn ip_address_needs_no_lookup() {
        for host in ["127.0.0.9", "[::1]"] {
            let expected: IpAddr = host.trim_matches(['[', ']']).parse().unwrap();
            assert_eq!(resolve(host).await.unwrap(), [expected]);
        }
    }
}
