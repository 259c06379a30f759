//! `kv delete --prefix` and `kv delete --all`: scans a range of keys and deletes the versions that
//! the scan returned.

use futures::{StreamExt as _, stream};
use meridian_client::{
    Client, DEFAULT_KEYSPACE, Error, Intent, Scan, ScanQuery, Versions, WriteLevel, WriteOptions,
};
use serde_json::json;

use crate::app::{App, CommandSession, optional_bytes};
use crate::args::DeleteArgs;
use crate::commands::confirm;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;
use crate::output_streams::OutputStreams;

const PAGE_KEYS: u32 = 1000;
const IN_FLIGHT: usize = 256;

pub(in crate::commands) async fn run(app: &mut App<'_>, args: &DeleteArgs) -> CommandResult {
    if !args.yes && !confirm::is_interactive() {
        return Err(Failure::usage(
            "deleting multiple keys needs confirmation, and there is no terminal to prompt on: add --yes",
        ));
    }
    let session = CommandSession::from_settings(&app.settings)?;
    let read = app.read_options(None, &session)?;
    let client = app.client().await?;
    let prefix = optional_bytes(args.prefix.as_ref());
    if !args.yes {
        let count = confirm::describe_key_count(&client, prefix.clone()).await;
        let scope = match &args.prefix {
            Some(_) => format!(" with the prefix {:?}", human_format::text(&prefix)),
            None => String::new(),
        };
        let keyspace = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        let warning = format!(
            "This deletes all keys{scope} from keyspace {keyspace} (to be deleted: {count})"
        );
        confirm::prompt(app, &warning).await?;
    }
    let scan = client.scan(ScanQuery {
        prefix,
        keys_only: true,
        page_size: PAGE_KEYS,
        read,
        ..ScanQuery::default()
    });
    let level = args.write.write_level.unwrap_or_default();
    let mut stats = DeleteStats::default();
    let read = stats.delete_all(app.out, &client, scan, level).await;
    stats.report(app.out, read)
}

/// The number of keys that were deleted, and the number whose delete failed.
#[derive(Default)]
struct DeleteStats {
    deleted: u64,
    failed: u64,
}

impl DeleteStats {
    async fn delete_all(
        &mut self,
        out: &mut OutputStreams,
        client: &Client,
        mut scan: Scan,
        level: WriteLevel,
    ) -> Result<(), Error> {
        while let Some(page) = scan.next_page().await? {
            let keys = page.entries.into_iter();
            let deleting = keys.map(|key| delete(client, key, level));
            let mut deleting = stream::iter(deleting).buffer_unordered(IN_FLIGHT);
            while let Some(result) = deleting.next().await {
                match result {
                    Ok(()) => self.deleted += 1,
                    Err(error) => {
                        self.failed += 1;
                        out.failure(&error.into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Prints the numbers of deleted and failed keys, and returns the command's outcome.
    ///
    /// If the scan for keys failed before any delete was attempted, returns that error, since
    /// nothing was changed. A later scan error makes the command a partial failure.
    fn report(&self, out: &mut OutputStreams, scan_result: Result<(), Error>) -> CommandResult {
        let (deleted, failed) = (self.deleted, self.failed);
        let is_complete = scan_result.is_ok();
        if let Err(error) = scan_result {
            if deleted + failed == 0 {
                return Err(error.into());
            }
            out.failure(&error.into());
        }
        if out.json {
            out.object(&json!({"deleted": deleted, "failed": failed}))?;
        } else {
            out.line(&format!("deleted {}", human_format::keys(deleted)))?;
        }
        if failed > 0 || !is_complete {
            return Err(Failure::some_failed());
        }
        Ok(CommandStatus::Success)
    }
}

/// Deletes exactly the versions that were read. A write that has arrived since the read survives.
async fn delete(client: &Client, versions: Versions, level: WriteLevel) -> Result<(), Error> {
    let options = WriteOptions {
        intent: Intent::Context(versions.context),
        level,
        ..WriteOptions::default()
    };
    client.delete(versions.key, &options).await.map(drop)
}
