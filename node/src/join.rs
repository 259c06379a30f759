//! Joining a cluster that is there: a node without a cluster file asks one of its nodes for what would stand in it.
//!
//! The answer is kept in the data directory as `cluster.toml`, in the form of a cluster file. A node that has one asks nobody: whatever
//! has changed since, its own catalog knows.
//!
//! What may pass by itself is waited for: that nobody is there yet, or that a machine which has just started knows no names, for half a
//! minute, since the address may be wrong; that the cluster has no majority, however long it takes. What only an operator can mend ends
//! the node.
//!
//! Invariant: a node that joins never founds a cluster, whoever answers it.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{JoinRequest, JoinResponse};
use meridian_storage::create_folder;
use meridian_tls::{Dial, Keeper};
use thiserror::Error;
use tonic::{Code, Status};

use crate::config::{Args, Cluster, ConfigError, Joining};
use crate::links::connect_to;

/// For each question.
const TIMEOUT: Duration = Duration::from_secs(15);

/// How long nobody may answer at all. Whoever supervises the node starts it again.
const UNANSWERED: Duration = Duration::from_secs(30);

/// Pauses between questions, the first and the longest.
const PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// Why a node did not join.
#[derive(Debug, Error)]
pub enum JoinError {
    /// It is not told what it needs.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Nobody let it in.
    #[error("cannot join the cluster through {address}: {reason}")]
    Refused {
        /// Who was asked.
        address: String,
        /// Why not.
        reason: String,
    },
    /// What it was told cannot be kept.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// Where.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

/// Asks for the cluster, where a node is told to join one and does not know it yet. What it is told from then on: as any node, it has a
/// cluster file, the one in which the answer stands.
///
/// # Errors
/// Nobody lets this node in, or the answer cannot be kept.
pub fn join(mut args: Args) -> Result<Args, JoinError> {
    let Some(joining) = Joining::of(&args)? else {
        return Ok(args);
    };
    let path = joining.data.join("cluster.toml");
    if !is_kept(&path) {
        let text = written(&answer(&joining)?);
        // What a stranger says is judged like a file of an operator's.
        Cluster::parse(&text, &path)?;
        keep(&path, &text)?;
    }
    args.cluster = Some(path);
    args.join = Some(joining.through);
    Ok(args)
}

fn answer(joining: &Joining) -> Result<JoinResponse, JoinError> {
    let refused = |reason: String| JoinError::Refused {
        address: joining.through.clone(),
        reason,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| refused(error.to_string()))?;
    let answer = runtime.block_on(ask_until_answered(joining));
    answer.map_err(|status| refused(status.message().to_owned()))
}

async fn ask_until_answered(joining: &Joining) -> Result<JoinResponse, Status> {
    let (mut pause, longest) = PAUSES;
    let begun = Instant::now();
    let mut is_reached = false;
    loop {
        let asked = tokio::time::timeout(TIMEOUT, ask(joining, &mut is_reached)).await;
        let late = |_elapsed| Err(Status::deadline_exceeded("the request timed out"));
        let status = match asked.unwrap_or_else(late) {
            Ok(answer) => return Ok(answer),
            Err(status) if may_pass(&status) && (is_reached || begun.elapsed() < UNANSWERED) => {
                status
            }
            Err(status) => return Err(status),
        };
        let (address, reason) = (&joining.through, status.message());
        tracing::warn!(address, reason, "waiting to join the cluster");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(longest);
    }
}

fn may_pass(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// `is_reached`: set once somebody is there.
async fn ask(joining: &Joining, is_reached: &mut bool) -> Result<JoinResponse, Status> {
    let files = joining.tls.files.clone();
    let keeper = files.map(Keeper::open).transpose();
    let keeper = keeper.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let dial = keeper.map(|keeper| Dial {
        keeper: Arc::new(keeper),
        node: None,
    });
    let channel = connect_to(&joining.through, dial, joining.tls.mode).await?;
    *is_reached = true;
    let request = JoinRequest {
        node: joining.node.clone(),
        zone: joining.zone.clone(),
        addr: joining.addr.clone(),
        peer_addr: joining.peer_addr.clone(),
    };
    let answer = PeerClient::new(channel).join(request).await?;
    Ok(answer.into_inner())
}

/// As a cluster file.
fn written(cluster: &JoinResponse) -> String {
    let mut text = format!("cluster = {:?}\n", cluster.cluster);
    for (place, zone) in (1..).zip(&cluster.zones) {
        // Writing to a string does not fail.
        let _written = write!(text, "\n[[zone]]\nname = {zone:?}\n");
        let id = cluster.zone_ids.get(place - 1).copied();
        if let Some(id) = id.filter(|id| usize::try_from(*id) != Ok(place)) {
            let _written = writeln!(text, "id = {id}");
        }
    }
    for node in &cluster.nodes {
        let _written = write!(
            text,
            "\n[[node]]\nname = {:?}\nid = {}\nzone = {:?}\naddr = {:?}\npeer_addr = {:?}\n",
            node.name, node.id, node.zone, node.addr, node.peer_addr
        );
    }
    text
}

/// Whether there is an answer. Earlier releases did not sync it: a power loss left its name, and nothing or zeros in it.
fn is_kept(path: &Path) -> bool {
    let found = fs::read(path);
    found.map_or(path.exists(), |bytes| bytes.iter().any(|byte| *byte != 0))
}

/// Whole or not at all, whenever the power goes.
fn keep(path: &Path, text: &str) -> Result<(), JoinError> {
    let folder = path.parent().unwrap_or(path);
    let write = || {
        create_folder(folder)?;
        let next = path.with_extension("next");
        let mut file = File::create(&next)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&next, path)?;
        File::open(folder)?.sync_all()
    };
    write().map_err(|source| JoinError::Write {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use meridian_proto::peer::v1::Member;

    use super::*;

    fn answer(zone: &str) -> JoinResponse {
        JoinResponse {
            cluster: "demo".to_owned(),
            zones: vec!["a".to_owned(), "b".to_owned()],
            nodes: vec![Member {
                id: 7,
                name: "n7".to_owned(),
                zone: zone.to_owned(),
                addr: "127.0.0.1:1".to_owned(),
                peer_addr: "127.0.0.1:2".to_owned(),
            }],
            zone_ids: Vec::new(),
        }
    }

    #[test]
    fn what_a_node_is_told_reads_back_as_a_cluster_file() {
        let path = Path::new("cluster.toml");
        let cluster = Cluster::parse(&written(&answer("b")), path).unwrap();
        assert_eq!(cluster.seed.cluster, "demo");
        assert_eq!(cluster.node_named("n7").unwrap().zone.0, 2);
        assert!(Cluster::parse(&written(&answer("c")), path).is_err());
    }

    #[test]
    fn a_zone_that_came_after_others_had_gone_keeps_its_number() {
        let later = JoinResponse {
            zone_ids: vec![1, 4],
            ..answer("b")
        };
        let cluster = Cluster::parse(&written(&later), Path::new("cluster.toml")).unwrap();
        assert_eq!(cluster.node_named("n7").unwrap().zone.0, 4);
    }

    #[test]
    fn an_answer_that_a_power_loss_has_taken_is_asked_for_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data/cluster.toml");
        assert!(!is_kept(&path));
        keep(&path, "cluster = \"demo\"\n").unwrap();
        assert!(is_kept(&path));
        for lost in ["", "\0\0\0"] {
            fs::write(&path, lost).unwrap();
            assert!(!is_kept(&path));
        }
    }

    #[test]
    fn what_may_pass_is_waited_for_and_a_refusal_is_not() {
        assert!(may_pass(&Status::unavailable("no majority")));
        assert!(!may_pass(&Status::permission_denied(
            "node n4 was not added"
        )));
    }
}
