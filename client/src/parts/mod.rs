//! Parallel reads: a keyspace is divided into parts that different threads, processes or machines
//! read concurrently.
//!
//! Invariants: every key of the range is in exactly one part. A page either belongs to the snapshot
//! taken when the parts were created, or is marked as not belonging to it.
//!
//! Unlike a scan, a parallel read has no order across parts and returns no causal contexts.
//!
//! `descriptor` defines the serializable description of a part, `part_reader` reads one part, and
//! `split_shards` divides shards. The protocol is described in
//! `docs/internals/parallel-reads-and-caches.md`.

mod descriptor;
mod part_reader;
mod split_shards;

use meridian_proto::kv::v1 as wire;
use wire::readers_client::ReadersClient;

use crate::abort_on_drop::AbortOnDropTask;
use crate::calls::client::Client;
use crate::calls::unary_calls::{self, CallTarget, UnaryAttempt};
use crate::keys::keyspace::Keyspace;
use crate::transaction::{KeyRange, close_view};
use crate::values::error::Error;

pub use descriptor::{Moment, Part};
pub use part_reader::{PartRows, RowPage};

/// Maximum number of key ranges (parts) into which a parallel read divides one shard. More parts
/// would only queue at the shard's node.
const PER_SHARD_MAX: u32 = 1024;

/// The key range, granularity and consistency of a parallel read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartsQuery {
    /// The keys to read.
    pub range: KeyRange,
    /// The maximum number of key ranges (parts) into which each shard is divided, up to 1024. 0 is
    /// treated as 1.
    ///
    /// With more than one part per shard, the client first reads the keys of one shard to choose
    /// the split points.
    pub per_shard: u32,
    /// Whether all key ranges (parts) of the parallel read must be read from the same snapshot.
    pub moment: Moment,
}

/// The key ranges (parts) into which a parallel read is divided, returned by [`Keyspace::parts`].
///
/// The snapshot that they are read from is kept while this value exists or any part is being read,
/// and for 20 seconds afterwards.
pub struct Parts {
    client: Client,
    moment: wire::Moment,
    all: Vec<Part>,
    _renewal_task: AbortOnDropTask,
}

impl Keyspace {
    /// Divides the keyspace into parts that can be read in parallel with [`Client::read_part`].
    ///
    /// By default, all parts belong to one consistent snapshot. Each part is read from a node of
    /// the client's zone.
    pub async fn parts(&self, query: &PartsQuery) -> Result<Parts, Error> {
        if query.per_shard > PER_SHARD_MAX {
            let message = format!(
                "invalid value {} for the option `per_shard`: a parallel read can split each shard into at most {PER_SHARD_MAX} key \
                 ranges",
                query.per_shard
            );
            return Err(Error::invalid(message));
        }
        let client = self.client().clone();
        let opened = match open_parts(&client, query.moment == Moment::Any).await {
            Err(error) if query.moment == Moment::Preferred && error.is_transient() => {
                open_parts(&client, true).await
            }
            opened => opened,
        }?;
        let moment = opened.moment.ok_or_else(|| {
            Error::bad_response(
                "invalid response from the node: the node opened a snapshot for the parallel read but did not return the snapshot's \
                 identifier",
            )
        })?;
        let request = wire::PartReadRequest {
            keyspace: client.keyspace_name().to_owned(),
            moment: Some(moment.clone()),
            prefix: query.range.prefix.clone(),
            from: query.range.from.clone(),
            to: query.range.to.clone(),
            ..wire::PartReadRequest::default()
        };
        let renewal_task = AbortOnDropTask::spawn(part_reader::keep_snapshot_alive(
            client.clone(),
            request.clone(),
        ));
        let shards = (0..).zip(opened.nodes);
        let shards = shards.map(|(shard, node)| Part::new(&request, shard, node, query.moment));
        let all = split_shards::split_shards(&client, shards.collect(), query.per_shard).await?;
        Ok(Parts {
            client,
            moment,
            all,
            _renewal_task: renewal_task,
        })
    }
}

impl Parts {
    /// Returns all parts of the parallel read. Together they cover each requested key exactly once.
    pub fn all(&self) -> &[Part] {
        &self.all
    }

    /// Returns the time of the snapshot that the parallel read uses, in milliseconds since the Unix
    /// epoch, or `None` if it uses no snapshot.
    pub fn time_ms(&self) -> Option<u64> {
        Some(self.moment.time_ms).filter(|time_ms| *time_ms > 0)
    }

    /// Releases the snapshot that the parallel read uses, so that nodes can discard the data that
    /// has been overwritten since it was taken.
    pub async fn close(self) -> Result<(), Error> {
        let view = self.moment.view;
        if view.is_empty() {
            return Ok(());
        }
        close_view(&self.client, view).await
    }
}

async fn open_parts(client: &Client, any_time: bool) -> Result<wire::PartsOpenResponse, Error> {
    let call = |attempt: UnaryAttempt| async move {
        let keyspace = client.keyspace_name().to_owned();
        let request = attempt.request(wire::PartsOpenRequest { keyspace, any_time });
        ReadersClient::new(attempt.channel)
            .parts_open(request)
            .await
    };
    unary_calls::call_with_retries(
        client.inner(),
        "",
        CallTarget::NearestZone(client.keyspace_name()),
        call,
    )
    .await
}
