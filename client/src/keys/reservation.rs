//! Reads a contended key in turn with other clients, after an update or a transaction has lost an attempt.
//!
//! A reservation is only a hint to the shard's leader. The write that follows is still conditional.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use tokio::runtime::Handle;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::calls::client::{Client, wrong_result_type};
use crate::routing::shard_routing::ShardRef;
use crate::values::error::{Error, ErrorKind};
use crate::values::tokens_and_op_ids::{OpId, SessionToken};

/// A turn to write a key. Dropping it passes the turn on, unless it was [used](Self::mark_used).
pub(crate) struct Reservation {
    client: Client,
    runtime: Handle,
    release: Option<wire::ReservingGet>,
}

impl Reservation {
    /// Records that the write was sent, which ends the turn.
    pub(crate) fn mark_used(mut self) {
        self.release = None;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Some(release) = self.release.take() else {
            return;
        };
        let client = self.client.clone();
        self.runtime.spawn(async move {
            if let Err(error) = client.operate(Operation::ReservingGet(release)).await {
                tracing::debug!(%error, "failed to release a reservation, which will expire");
            }
        });
    }
}

impl Client {
    /// Returns `op_id`, and creates one first if there is none. A new one names the shard of `key`.
    pub(crate) async fn op_id_or_fresh(
        &self,
        op_id: Option<OpId>,
        key: &[u8],
    ) -> Result<OpId, Error> {
        if let Some(op_id) = op_id {
            return Ok(op_id);
        }

        let fresh = OpId::fresh(self.time_ms_in(&self.inner().widest_scope()).await?);
        let (routes, keyspace) = (self.inner().routes(), self.keyspace_name());
        let anchor = routes.anchor(keyspace, ShardRef::Key(key));
        Ok(anchor.map_or(fresh, |(shard, shards)| fresh.for_shard(shard, shards)))
    }

    /// Reads `key` once it is the turn of the write `op_id`. Returns `None` if the cluster offers the caller no
    /// reservations, because its upgrade is unfinished or the caller may only read the key.
    pub(crate) async fn reserve(
        &self,
        key: Bytes,
        stamped: bool,
        op_id: OpId,
        session: &SessionToken,
    ) -> Result<Option<(wire::GetResponse, Reservation)>, Error> {
        let tokens = self.request_tokens(session);
        let get = wire::ReservingGet {
            key,
            stamped,
            op_id: Some(op_id.to_wire()),
            release: false,
            session: tokens.token.as_bytes().clone(),
        };
        let reservation = Reservation {
            client: self.clone(),
            runtime: Handle::current(),
            release: Some(wire::ReservingGet {
                release: true,
                ..get.clone()
            }),
        };

        match self.operate_with_node(Operation::ReservingGet(get)).await {
            Ok((Outcome::Get(mut response), via)) => {
                response
                    .served_by
                    .get_or_insert_with(|| via.as_ref().clone());
                self.update_session(&tokens, &response.session.clone().into());
                Ok(Some((response, reservation)))
            }
            Ok(_) => Err(wrong_result_type()),
            Err(error) if is_unsupported(&error) => {
                reservation.mark_used();
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// A plain read of the same key reports any other cause of these errors.
fn is_unsupported(error: &Error) -> bool {
    [ErrorKind::InvalidArgument, ErrorKind::Refused].contains(&error.kind())
}
