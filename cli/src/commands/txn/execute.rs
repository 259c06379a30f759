//! Executes a transaction script, either in a transaction that is retried after a conflict or, with
//! `--read-only`, against a view of the keyspace.

use bytes::Bytes;
use meridian_client::{
    ActionOutcome, Client, Entry, Error, Fields, KeyRange, Scan, ScanQuery, TransactionOutcome,
    Txn, View,
};

use super::output;
use super::script::{ScriptEnd, ScriptStep, TransactionScript, parse};
use crate::app::App;
use crate::args::TxnArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};

/// The result of one step of a script.
#[derive(Clone, Debug)]
pub(super) enum StepResult {
    /// The entry that a `get` read.
    Key(Box<Entry>),
    /// The entries that a `scan` read.
    Keys(Vec<Entry>),
    /// A `put` or `delete`, which has no output.
    Write,
}

pub(super) async fn run(app: &mut App<'_>, args: &TxnArgs, text: &str) -> CommandResult {
    let script = parse(text).map_err(Failure::Usage)?;
    app.check_retry(args.op_id).await?;
    let client = app.client().await?;
    if args.read_only {
        return run_read_only(app, &client, &script).await;
    }
    match script.end {
        Some(ScriptEnd::Commit) => run_and_commit(app, &client, args, &script.steps).await,
        Some(ScriptEnd::Abort) => run_and_abort(app, &client, args, &script.steps).await,
        None => Err(Failure::usage(
            "the transaction script must end with `commit` or `abort`: nothing was written",
        )),
    }
}

/// Runs the steps in a transaction and commits it. Prints the results of the last attempt only,
/// after the commit.
async fn run_and_commit(
    app: &mut App<'_>,
    client: &Client,
    args: &TxnArgs,
    steps: &[ScriptStep],
) -> CommandResult {
    let body = |txn: Txn| async move {
        txn.set_level(args.write_level.unwrap_or_default());
        txn.return_first_reads();
        if let Some(op_id) = args.op_id {
            txn.set_op_id(op_id);
        }
        execute_steps(&txn, steps).await
    };
    let committed = Box::pin(client.txn(&args.options(), body)).await?;
    match &committed.outcome {
        Some(first) if first.repeated && args.op_id.is_some() => {
            print_first_reads(app, steps, first)?;
        }
        Some(_) | None => {
            for result in &committed.value {
                output::print_step(app.out, result)?;
            }
        }
    }
    output::print_committed(app.out, &committed)?;
    Ok(CommandStatus::Success)
}

/// Prints what the attempt that has committed read, as far as it was stored. That excludes scans, and keys that the script
/// had written before.
fn print_first_reads(
    app: &mut App<'_>,
    steps: &[ScriptStep],
    first: &TransactionOutcome,
) -> std::io::Result<()> {
    let stored = |key: &Bytes| {
        first.results.iter().find_map(|result| match result {
            ActionOutcome::Got(versions) if versions.key == key => Some(versions.clone()),
            ActionOutcome::Got(_) | ActionOutcome::Written { .. } => None,
        })
    };

    let (mut written, mut missing) = (Vec::new(), 0);
    for step in steps {
        match step {
            ScriptStep::Get(key)
                if !written.contains(&key)
                    && let Some(versions) = stored(key) =>
            {
                output::print_step(app.out, &StepResult::Key(Box::new(versions.into())))?;
            }
            ScriptStep::Get(_) | ScriptStep::Scan(_) | ScriptStep::Last(..) => missing += 1,
            ScriptStep::Put(key, _)
            | ScriptStep::Delete(key)
            | ScriptStep::Add { key, .. }
            | ScriptStep::Members(key, _) => {
                written.push(key);
            }
        }
    }

    let missing = match missing {
        0 => String::new(),
        count => format!(". The results of {count} of its reads are not available"),
    };
    app.out.hint(&format!(
        "an earlier attempt with this op id already committed the transaction{missing}"
    ));
    Ok(())
}

async fn run_and_abort(
    app: &mut App<'_>,
    client: &Client,
    args: &TxnArgs,
    steps: &[ScriptStep],
) -> CommandResult {
    let txn = client.begin(&args.options());
    let result = execute_steps(&txn, steps).await?;
    txn.abort();
    for result in &result {
        output::print_step(app.out, result)?;
    }
    output::print_aborted(app.out)?;
    Ok(CommandStatus::Success)
}

async fn execute_steps(txn: &Txn, steps: &[ScriptStep]) -> Result<Vec<StepResult>, Error> {
    let mut results = Vec::with_capacity(steps.len());
    for step in steps {
        results.push(execute_step(txn, step.clone()).await?);
    }
    Ok(results)
}

/// Executes one step in a transaction.
pub(super) async fn execute_step(txn: &Txn, step: ScriptStep) -> Result<StepResult, Error> {
    match step {
        ScriptStep::Get(key) => txn
            .entry(key)
            .await
            .map(|found| StepResult::Key(Box::new(found))),
        ScriptStep::Scan(prefix) => txn
            .entries(&KeyRange::prefix(prefix))
            .await
            .map(StepResult::Keys),
        ScriptStep::Put(key, value) => txn.put(key, value).map(|()| StepResult::Write),
        ScriptStep::Delete(key) => txn.delete(key).map(|()| StepResult::Write),
        ScriptStep::Last(count, prefix) => txn
            .last_entries(&KeyRange::prefix(prefix), count)
            .await
            .map(StepResult::Keys),
        ScriptStep::Add {
            key,
            field,
            by,
            bounds,
        } => match field {
            Some(field) => {
                txn.change_fields(key, Fields::new().add_within(field, by, bounds.range()))
            }
            None => txn.add_within(key, by, bounds.range()),
        }
        .map(|()| StepResult::Write),
        ScriptStep::Members(key, op) => txn
            .change_members(key, (*op).into())
            .map(|()| StepResult::Write),
    }
}

async fn run_read_only(
    app: &mut App<'_>,
    client: &Client,
    script: &TransactionScript,
) -> CommandResult {
    if script.steps.iter().any(ScriptStep::is_write) {
        return Err(read_only_error());
    }
    let view = client.view().await?;
    for step in &script.steps {
        let result = read_step(&view, step.clone()).await?;
        output::print_step(app.out, &result)?;
    }
    close_view(app, view).await;
    Ok(CommandStatus::Success)
}

pub(super) fn read_only_error() -> Failure {
    Failure::usage("put, delete and other writes are not allowed in a --read-only transaction")
}

/// Executes one read of a script against a view. Callers reject writes beforehand.
pub(super) async fn read_step(view: &View, step: ScriptStep) -> Result<StepResult, Failure> {
    match step {
        ScriptStep::Get(key) => Ok(StepResult::Key(Box::new(view.entry(key).await?))),
        ScriptStep::Scan(prefix) => Ok(StepResult::Keys(collect(scan(view, prefix)).await?)),
        ScriptStep::Last(count, prefix) => Ok(StepResult::Keys(
            collect(scan(view, prefix).with_descending(true).with_limit(count)).await?,
        )),
        ScriptStep::Put(..)
        | ScriptStep::Delete(_)
        | ScriptStep::Add { .. }
        | ScriptStep::Members(..) => Err(read_only_error()),
    }
}

fn scan(view: &View, prefix: Bytes) -> Scan {
    view.scan(ScanQuery {
        prefix,
        ..ScanQuery::default()
    })
}

async fn collect(mut scan: Scan) -> Result<Vec<Entry>, Error> {
    let mut entries = Vec::new();
    while let Some(page) = scan.next_entries().await? {
        entries.extend(page);
    }
    Ok(entries)
}

/// Closes a view. A failure only prints a note, because the data that was read remains valid.
pub(super) async fn close_view(app: &mut App<'_>, view: View) {
    if let Err(error) = view.close().await {
        app.out
            .hint(&format!("note: could not close the transaction's read snapshot, which will expire automatically: {error}"));
    }
}
