//! The details of one key: its versions, the writer of each, and the zones that store each.

use std::time::Duration;

use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::read_level::Kind;
use serde_json::{Value, json};
use tonic::{Request, Status};

use super::conflicts::versions as shown;
use super::visitor::Visitor;
use super::{editing, text};

/// Maximum total size of the displayed values. It fits four values of the maximum size.
const SHOWN_BYTES_MAX: usize = 4 << 20;

/// Timeout of a read at one read level, after which the next weaker level is tried.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the versions of a key. By default this reads only the local zone, which is fast. If the
/// request sets `everywhere`, it reads from as many zones as respond.
pub(super) async fn versions(visitor: &Visitor<'_>, asked: &Value) -> Result<Value, Status> {
    let (keyspace, key) = (text::word(asked, "keyspace"), text::bytes(asked, "id")?);
    let zones = if asked["everywhere"] == true {
        visitor.console.zones_of(&keyspace)
    } else {
        0
    };
    let levels = (1..=zones).rev().map(|count| (Kind::Zones, count));
    let mut last = Status::not_found("the keyspace is not stored in any zone");
    for (kind, zones) in levels.chain([(Kind::Linearizable, 0), (Kind::Eventual, 0)]) {
        let level = Some(kv::ReadLevel {
            kind: kind.into(),
            zones,
            ..kv::ReadLevel::default()
        });
        let get = Some(kv::Get {
            key: key.clone(),
            level,
            ..kv::Get::default()
        });
        let mut request = Request::new(kv::GetRequest {
            keyspace: keyspace.clone(),
            get,
        });
        request.set_timeout(TIMEOUT);
        match visitor.kv().get(request).await {
            Ok(found) => return Ok(told(found.get_ref(), kind)),
            Err(status) => last = status,
        }
    }
    Err(last)
}

fn told(found: &kv::GetResponse, level: Kind) -> Value {
    json!({
        "found": found.found,
        "versions": shown(&found.siblings, SHOWN_BYTES_MAX),
        "context": text::whole(&found.context),
        "dots": editing::live_dots(found),
        "asked": found.zones,
        "may_be_old": level == Kind::Eventual,
    })
}
