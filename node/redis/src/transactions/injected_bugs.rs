//! Bugs that `kv-chaos redis` and `kv-chaos redis-reads` must find with `--bug`. The simulator does not run the Redis front end, so they are
//! turned on in real processes. Release builds do not contain them.

use std::sync::LazyLock;

use meridian_core::config::BugSwitch;

#[derive(Debug)]
pub(super) struct InjectedBugs {
    /// A transaction that only reads one key does not validate a tentative read.
    pub(super) skip_single_read_validation: BugSwitch,
    /// An error is returned although a tentative read may have caused it.
    pub(super) return_unvalidated_error: BugSwitch,
    /// A forwarded transaction runs again if its response is lost.
    pub(super) rerun_lost_forward: BugSwitch,
    /// Several shards validate collections by the results of their operations.
    pub(super) validate_by_results: BugSwitch,
    /// A transaction accepts reads from different snapshots of a mirror.
    pub(super) mix_mirror_snapshots: BugSwitch,
}

pub(super) static INJECTED_BUGS: LazyLock<InjectedBugs> = LazyLock::new(|| {
    let selected = std::env::var("MERIDIAN_INJECTED_BUG").unwrap_or_default();
    let switch = |name: &str| BugSwitch::new(selected == name);
    InjectedBugs {
        skip_single_read_validation: switch("skip-single-read-validation"),
        return_unvalidated_error: switch("return-unvalidated-error"),
        rerun_lost_forward: switch("rerun-lost-forward"),
        validate_by_results: switch("validate-by-results"),
        mix_mirror_snapshots: switch("mix-mirror-snapshots"),
    }
});
