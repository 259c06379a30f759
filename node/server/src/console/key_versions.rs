//! The details of one key: its versions, the writer of each, and the zones that store each.

use std::time::Duration;

use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::read_level::Kind;
use serde_json::{Value, json};
use tonic::{Request, Status};

use super::conflicts::siblings_to_json;
use super::user::ConsoleUser;
use super::{edit_key, encoding};

/// Maximum total size of the displayed values. It fits four values of the maximum size.
const PREVIEW_BYTES_MAX: usize = 4 << 20;

/// Number of fields that are shown of a map that is too large for one value.
const LARGE_MAP_FIELDS: u32 = 100;

/// Timeout for reading a key at one consistency level, after which the next weaker level is tried.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the versions of a key. By default this reads only the local zone, which is fast. If the
/// request sets `everywhere`, it reads from as many zones as respond.
pub(super) async fn read_versions(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let (keyspace, key) = (
        encoding::string_field(params, "keyspace"),
        encoding::bytes_field(params, "id")?,
    );
    let zones = if params["everywhere"] == true {
        user.console.zone_count(&keyspace)
    } else {
        0
    };
    let levels = (1..=zones).rev().map(|count| (Kind::Zones, count));
    let mut last_error = Status::not_found("the keyspace is not stored in any zone");
    for (kind, zones) in levels.chain([(Kind::Linearizable, 0), (Kind::Eventual, 0)]) {
        let level = Some(kv::ReadLevel {
            kind: kind.into(),
            zones,
            ..kv::ReadLevel::default()
        });
        // Of a map that is too large for one value, the first fields are shown.
        let first_page = kv::FieldSelection {
            limit: LARGE_MAP_FIELDS,
            ..kv::FieldSelection::default()
        };
        for fields in [None, Some(first_page)] {
            let get = Some(kv::Get {
                key: key.clone(),
                level,
                fields,
                ..kv::Get::default()
            });
            let mut request = Request::new(kv::GetRequest {
                keyspace: keyspace.clone(),
                get,
            });
            request.set_timeout(LEVEL_TIMEOUT);
            match user.kv().get(request).await {
                Ok(found) => return Ok(response_to_json(found.get_ref(), kind)),
                Err(status) => last_error = status,
            }
            if last_error.code() != tonic::Code::FailedPrecondition {
                break;
            }
        }
    }
    Err(last_error)
}

fn response_to_json(found: &kv::GetResponse, level: Kind) -> Value {
    json!({
        "found": found.found,
        "versions": siblings_to_json(&found.siblings, PREVIEW_BYTES_MAX),
        "context": encoding::to_base64(&found.context),
        "dots": edit_key::live_dots(found),
        "asked": found.zones,
        "may_be_old": level == Kind::Eventual,
    })
}
