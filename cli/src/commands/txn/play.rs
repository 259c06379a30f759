//! Executes a transaction script, either in a transaction that is retried after a conflict or
//! against a read-only view.

use bytes::Bytes;
use meridian_client::{Client, Entry, Error, KeyRange, ScanQuery, Txn, View};

use super::script::{End, Script, Step, parse};
use super::show;
use crate::app::App;
use crate::args::TxnArgs;
use crate::exit::{Done, Failure, Outcome};

/// The result of one step of a script.
#[derive(Clone, Debug)]
pub(super) enum Shown {
    /// The entry that a `get` read.
    Key(Box<Entry>),
    /// The entries that a `scan` read.
    Keys(Vec<Entry>),
    /// A `put` or `delete`, which has no output.
    Write,
}

pub(super) async fn run(app: &mut App<'_>, args: &TxnArgs, text: &str) -> Outcome {
    let script = parse(text).map_err(Failure::Usage)?;
    if args.op_id.is_some() {
        return Err(Failure::usage(
            "--op-id applies only to a JSON transaction, not to a line-by-line script",
        ));
    }
    let client = app.client().await?;
    if args.read_only {
        return from_view(app, &client, &script).await;
    }
    match script.end {
        Some(End::Commit) => committed(app, &client, args, &script.steps).await,
        Some(End::Abort) => aborted(app, &client, args, &script.steps).await,
        None => Err(Failure::usage(
            "the transaction script must end with `commit` or `abort`: nothing was written",
        )),
    }
}

/// Runs the steps in a transaction and commits it. Prints the results of the last attempt only,
/// after the commit.
async fn committed(app: &mut App<'_>, client: &Client, args: &TxnArgs, steps: &[Step]) -> Outcome {
    let body = |txn: Txn| async move { all(&txn, steps).await };
    let committed = Box::pin(client.txn(&args.options(), body)).await?;
    for shown in &committed.value {
        show::step(app.out, shown)?;
    }
    show::committed(app.out, &committed)?;
    Ok(Done::AsAsked)
}

async fn aborted(app: &mut App<'_>, client: &Client, args: &TxnArgs, steps: &[Step]) -> Outcome {
    let txn = client.begin(&args.options());
    let shown = all(&txn, steps).await?;
    txn.abort();
    for shown in &shown {
        show::step(app.out, shown)?;
    }
    show::aborted(app.out)?;
    Ok(Done::AsAsked)
}

async fn all(txn: &Txn, steps: &[Step]) -> Result<Vec<Shown>, Error> {
    let mut shown = Vec::with_capacity(steps.len());
    for step in steps {
        shown.push(play(txn, step.clone()).await?);
    }
    Ok(shown)
}

/// Executes one step in a transaction.
pub(super) async fn play(txn: &Txn, step: Step) -> Result<Shown, Error> {
    match step {
        Step::Get(key) => txn
            .entry(key)
            .await
            .map(|found| Shown::Key(Box::new(found))),
        Step::Scan(prefix) => txn
            .entries(&KeyRange::prefix(prefix))
            .await
            .map(Shown::Keys),
        Step::Put(key, value) => txn.put(key, value).map(|()| Shown::Write),
        Step::Delete(key) => txn.delete(key).map(|()| Shown::Write),
    }
}

async fn from_view(app: &mut App<'_>, client: &Client, script: &Script) -> Outcome {
    if script.steps.iter().any(Step::is_write) {
        return Err(read_only());
    }
    let view = client.view().await?;
    for step in &script.steps {
        let shown = look(&view, step.clone()).await?;
        show::step(app.out, &shown)?;
    }
    close(app, view).await;
    Ok(Done::AsAsked)
}

pub(super) fn read_only() -> Failure {
    Failure::usage("put and delete are not allowed in a --read-only transaction")
}

/// Executes one read step against a view. Callers reject write steps beforehand.
pub(super) async fn look(view: &View, step: Step) -> Result<Shown, Failure> {
    match step {
        Step::Get(key) => Ok(Shown::Key(Box::new(view.entry(key).await?))),
        Step::Scan(prefix) => Ok(Shown::Keys(scan(view, prefix).await?)),
        Step::Put(..) | Step::Delete(_) => Err(read_only()),
    }
}

async fn scan(view: &View, prefix: Bytes) -> Result<Vec<Entry>, Error> {
    let query = ScanQuery {
        prefix,
        ..ScanQuery::default()
    };
    let mut scan = view.scan(query);
    let mut entries = Vec::new();
    while let Some(page) = scan.next_entries().await? {
        entries.extend(page);
    }
    Ok(entries)
}

/// Closes a view. A failure only prints a note, because the data that was read remains valid.
pub(super) async fn close(app: &mut App<'_>, view: View) {
    if let Err(error) = view.close().await {
        app.out
            .hint(&format!("note: could not close the transaction's read snapshot, which will expire automatically: {error}"));
    }
}
