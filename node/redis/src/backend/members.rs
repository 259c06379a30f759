//! Sends a single operation on a set, a sorted set or a list.

use bytes::Bytes;
use meridian_node_server::api_error::ApiError;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::KeyspaceClient;

type MemberOutcome = Result<kv::MemberResult, Box<kv::Error>>;

impl KeyspaceClient<'_> {
    /// Evaluates `op` without storing its changes.
    pub(crate) async fn read_members(
        &self,
        key: &Bytes,
        op: kv::MemberOp,
        level: Option<kv::ReadLevel>,
    ) -> MemberOutcome {
        let get = kv::Get {
            key: key.clone(),
            level,
            members: vec![op],
            ..kv::Get::default()
        };
        self.only_result(ShardOp::Client(Operation::Get(get))).await
    }

    pub(crate) async fn change_members(&self, key: &Bytes, op: kv::MemberOp) -> MemberOutcome {
        let change = kv::ChangeMembers {
            key: key.clone(),
            ops: vec![op],
            ..kv::ChangeMembers::default()
        };
        self.only_result(ShardOp::Client(Operation::ChangeMembers(change)))
            .await
    }

    async fn only_result(&self, op: ShardOp) -> MemberOutcome {
        let (mut results, effect) = match self.execute_one(op).await? {
            WireResponse::Get(get) => (get.results, kv::Effect::None),
            WireResponse::Write(write) => (write.results, kv::Effect::Applied),
            WireResponse::Transact(_) | WireResponse::Validate(_) => {
                (Vec::new(), kv::Effect::Unknown)
            }
        };
        results.pop().ok_or_else(|| {
            Box::new(kv::Error {
                effect: effect.into(),
                ..ApiError::unexpected_response().into_wire()
            })
        })
    }
}
