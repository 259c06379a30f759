//! Passwords: hashed and compared away from everything else, a few at a time.
//!
//! Invariants:
//! * an unknown name costs what a known one does;
//! * wrong passwords delay who sent them, and nobody who has the right one;
//! * a password stands in no message and no log, and in memory only for as long as it is compared.
//!
//! What was compared is known again at once, by a hash with a key that lives as long as the process: programs log in once for each
//! connection, some for each request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use argon2::password_hash::{PasswordHash, PasswordHasher as _, PasswordVerifier as _, SaltString};
use argon2::{Algorithm, Argon2, Params, Version};
use tokio::sync::Semaphore;

use crate::convert::Failure;

/// Hashed at a time: each takes 19 MiB, and one processor for some 50 ms.
const AT_ONCE: usize = 2;

/// Waiting for that; more are refused quickly.
const WAITING_MAX: usize = 32;

/// Longest password, in bytes: what is hashed is read first.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1024;

/// Names and addresses of which wrong passwords are remembered.
const REMEMBERED_MAX: usize = 4096;

/// After the first wrong password; each further one doubles it, up to the longest.
const DELAY_FIRST: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);

/// After one that is known to be wrong: it costs nothing to tell.
const DELAY_KNOWN: Duration = Duration::from_secs(1);

/// Longest wait for one's turn behind others of the same name and address.
const TURN_MAX: Duration = Duration::from_secs(10);

/// Passwords that are known again, right or wrong; past that all are forgotten.
const KNOWN_MAX: usize = 4096;

/// Wrong passwords in a row. Held while one is tried.
type Wrong = Arc<tokio::sync::Mutex<u32>>;

/// See the module.
#[derive(Debug)]
pub(crate) struct Passwords {
    hashing: Semaphore,
    waiting: AtomicUsize,
    wrong: Mutex<BTreeMap<(String, IpAddr), Wrong>>,
    known: Known,
}

/// What was compared before, by a keyed hash of a password and the stored hash that it was held against.
#[derive(Debug)]
struct Known {
    /// `None`: the system gave no random bytes, and nothing is remembered.
    key: Option<[u8; blake3::KEY_LEN]>,
    /// Whether it was right.
    compared: Mutex<BTreeMap<[u8; blake3::OUT_LEN], bool>>,
}

impl Default for Known {
    fn default() -> Self {
        let mut key = [0; blake3::KEY_LEN];
        let drawn = getrandom::fill(&mut key);
        Self {
            key: drawn.is_ok().then_some(key),
            compared: Mutex::default(),
        }
    }
}

impl Known {
    /// What stands for a password of whoever has this hash stored. Another password gets another hash, so what was right is not for ever.
    fn mark(&self, password: &str, hash: &str) -> Option<[u8; blake3::OUT_LEN]> {
        let mut hasher = blake3::Hasher::new_keyed(self.key.as_ref()?);
        hasher.update(&(hash.len() as u64).to_be_bytes());
        hasher.update(hash.as_bytes()).update(password.as_bytes());
        Some(*hasher.finalize().as_bytes())
    }

    fn was_right(&self, mark: Option<[u8; blake3::OUT_LEN]>) -> Option<bool> {
        let compared = self.compared.lock().unwrap_or_else(PoisonError::into_inner);
        compared.get(&mark?).copied()
    }

    fn remember(&self, mark: Option<[u8; blake3::OUT_LEN]>, is_right: bool) {
        let Some(mark) = mark else { return };
        let mut compared = self.compared.lock().unwrap_or_else(PoisonError::into_inner);
        if compared.len() >= KNOWN_MAX {
            compared.clear();
        }
        compared.insert(mark, is_right);
    }
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            hashing: Semaphore::new(AT_ONCE),
            waiting: AtomicUsize::new(0),
            wrong: Mutex::default(),
            known: Known::default(),
        }
    }
}

/// One of those who wait, until it is dropped.
struct Waits<'a> {
    all: &'a AtomicUsize,
    before: usize,
}

impl<'a> Waits<'a> {
    fn begin(all: &'a AtomicUsize) -> Self {
        let before = all.fetch_add(1, Ordering::AcqRel);
        Self { all, before }
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.all.fetch_sub(1, Ordering::AcqRel);
    }
}

/// By OWASP's cheat sheet on storing passwords: Argon2id with 19 MiB, two passes, one lane.
fn argon2() -> Argon2<'static> {
    Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::DEFAULT)
}

fn hashed(password: &str) -> Option<String> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).ok()?;
    let salt = SaltString::encode_b64(&salt).ok()?;
    let hash = argon2().hash_password(password.as_bytes(), &salt).ok()?;
    Some(hash.to_string())
}

fn is_right(password: &str, hash: &str) -> bool {
    let hash = PasswordHash::new(hash);
    hash.is_ok_and(|hash| argon2().verify_password(password.as_bytes(), &hash).is_ok())
}

/// What the password of a name that nobody has is held against.
static NOBODY: LazyLock<String> = LazyLock::new(|| hashed("nobody").unwrap_or_default());

fn delay(wrong: u32) -> Duration {
    let doubled = DELAY_FIRST.saturating_mul(1_u32 << wrong.saturating_sub(1).min(10));
    doubled.min(DELAY_MAX)
}

impl Passwords {
    /// Whether a text is a hash as nodes make them: one that asks for more memory or time would be paid for at each login.
    pub(crate) fn is_hash(text: &str) -> bool {
        let hash = PasswordHash::new(text).ok();
        let hash = hash.filter(|hash| hash.algorithm == Algorithm::Argon2id.ident());
        let params = hash.filter(|hash| hash.hash.is_some());
        let params = params.and_then(|hash| Params::try_from(&hash).ok());
        params.is_some_and(|params| {
            params.m_cost() <= Params::DEFAULT_M_COST
                && params.t_cost() <= Params::DEFAULT_T_COST
                && params.p_cost() <= Params::DEFAULT_P_COST
        })
    }

    /// The hash of a new password.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Failure> {
        if password.len() > PASSWORD_BYTES_MAX {
            let found = password.len();
            let reason = "INVALID_ARGUMENT";
            return Err(Failure::too_large(
                reason,
                "password",
                found,
                PASSWORD_BYTES_MAX,
            ));
        }
        let hash = self.apart(move || hashed(&password)).await?;
        hash.ok_or_else(Failure::unexpected_answer)
    }

    /// Whether it is the password of that name. Goes on when its caller leaves: else leaving would spare the delay.
    pub(super) async fn check(
        self: &Arc<Self>,
        name: String,
        from: IpAddr,
        password: String,
        hash: Option<String>,
    ) -> Result<(), Failure> {
        let mark = hash
            .as_ref()
            .and_then(|hash| self.known.mark(&password, hash));
        match self.known.was_right(mark) {
            Some(true) => return Ok(()),
            Some(false) => {
                // A program with last month's password waits alone, and holds up nobody else of its name and address.
                tokio::time::sleep(DELAY_KNOWN).await;
                return Err(Failure::login_failed());
            }
            None => {}
        }
        let own = Arc::clone(self);
        let checked = tokio::spawn(async move {
            let wrong = own.wrong_of(name, from);
            let turn = tokio::time::timeout(TURN_MAX, wrong.lock()).await;
            let mut wrong = turn.map_err(|_elapsed| Failure::too_many_logins())?;
            // Of many connections that begin together the first has it compared for all.
            if own.known.was_right(mark) == Some(true) {
                return Ok(());
            }
            let right = own.apart(move || {
                let is_known = hash.is_some();
                is_right(&password, hash.as_ref().unwrap_or(&NOBODY)) && is_known
            });
            let is_right = right.await?;
            own.known.remember(mark, is_right);
            if is_right {
                *wrong = 0;
                return Ok(());
            }
            *wrong = wrong.saturating_add(1);
            tokio::time::sleep(delay(*wrong)).await;
            Err(Failure::login_failed())
        });
        checked
            .await
            .unwrap_or_else(|_ended| Err(Failure::draining()))
    }

    /// Runs something costly on a thread where nobody waits for anything else.
    async fn apart<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let waits = Waits::begin(&self.waiting);
        if waits.before >= WAITING_MAX {
            return Err(Failure::too_many_logins());
        }
        let _permit = self.hashing.acquire().await;
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|_ended| Failure::draining())
    }

    fn wrong_of(&self, name: String, from: IpAddr) -> Wrong {
        let mut all = self.wrong.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= REMEMBERED_MAX {
            all.retain(|_, wrong| Arc::strong_count(wrong) > 1);
        }
        Arc::clone(all.entry((name, from)).or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    async fn try_one(passwords: &Arc<Passwords>, password: &str, hash: Option<&String>) -> bool {
        let hash = hash.cloned();
        let tried = passwords
            .check("alice".to_owned(), HERE, password.to_owned(), hash)
            .await;
        if let Err(failure) = &tried {
            assert_eq!(failure.reason(), "LOGIN_FAILED");
        }
        tried.is_ok()
    }

    #[tokio::test]
    async fn the_right_password_is_taken_after_wrong_ones() {
        let passwords = Arc::<Passwords>::default();
        let hash = passwords.hash("secret".to_owned()).await.unwrap();
        assert!(!hash.contains("secret") && Passwords::is_hash(&hash));
        assert!(!try_one(&passwords, "wrong", Some(&hash)).await);
        assert!(try_one(&passwords, "secret", Some(&hash)).await);
    }

    #[tokio::test]
    async fn a_name_without_a_password_is_refused_as_with_a_wrong_one() {
        let passwords = Arc::<Passwords>::default();
        assert!(!try_one(&passwords, "nobody", None).await);
        assert!(!try_one(&passwords, "", None).await);
    }

    #[tokio::test]
    async fn a_password_that_was_right_is_known_again_until_it_changes() {
        let passwords = Arc::<Passwords>::default();
        let [old, new] = ["old", "new"].map(str::to_owned);
        let old_hash = passwords.hash(old).await.unwrap();
        let new_hash = passwords.hash(new).await.unwrap();
        assert!(try_one(&passwords, "old", Some(&old_hash)).await);
        // Nothing is hashed any more: whoever had to would be refused.
        passwords.waiting.store(WAITING_MAX, Ordering::Release);
        assert!(try_one(&passwords, "old", Some(&old_hash)).await);
        passwords.waiting.store(0, Ordering::Release);
        assert!(!try_one(&passwords, "old", Some(&new_hash)).await);
    }

    #[test]
    fn each_wrong_password_delays_longer_up_to_a_bound() {
        assert_eq!(delay(1), DELAY_FIRST);
        assert_eq!(delay(3), DELAY_FIRST * 4);
        assert_eq!(delay(u32::MAX), DELAY_MAX);
    }

    #[tokio::test]
    async fn a_password_past_the_limit_is_refused_unhashed() {
        let long = "x".repeat(PASSWORD_BYTES_MAX + 1);
        let refused = Passwords::default().hash(long).await.unwrap_err();
        assert_eq!(refused.reason(), "INVALID_ARGUMENT");
    }
}
