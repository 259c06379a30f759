//! Runs a transaction interactively. Each line is executed as it arrives, from a user at a terminal
//! or from a program that reacts to the results.

use meridian_client::{Client, Error, Txn, View};

use super::execute::{StepResult, close_view, execute_step, read_only_error, read_step};
use super::output;
use super::script::{COMMAND_SUMMARY, ScriptLine, ScriptStep, parse_line};
use crate::app::App;
use crate::args::TxnArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::shell::LineSource;

const PROMPT: &str = "txn> ";

/// The transaction in which interactively entered operations run: a read-write transaction, or a
/// view.
enum OpenTransaction {
    Txn(Txn),
    View(View),
}

impl OpenTransaction {
    async fn open(client: &Client, args: &TxnArgs) -> Result<Self, Error> {
        if args.read_only {
            Ok(Self::View(client.view().await?))
        } else {
            let txn = client.begin(&args.interactive_options());
            txn.set_level(args.write_level.unwrap_or_default());
            Ok(Self::Txn(txn))
        }
    }

    async fn step(&self, step: ScriptStep) -> Result<StepResult, Failure> {
        match self {
            Self::Txn(txn) => Ok(execute_step(txn, step).await?),
            Self::View(_) if step.is_write() => Err(read_only_error()),
            Self::View(view) => read_step(view, step).await,
        }
    }

    async fn commit(self, app: &mut App<'_>) -> CommandResult {
        match self {
            Self::Txn(txn) => {
                let committed = Box::pin(txn.commit()).await?;
                output::print_committed(app.out, &committed)?;
            }
            Self::View(view) => close_view(app, view).await,
        }
        Ok(CommandStatus::Success)
    }

    async fn abort(self, app: &mut App<'_>) -> CommandResult {
        match self {
            Self::Txn(txn) => {
                txn.abort();
                output::print_aborted(app.out)?;
            }
            Self::View(view) => close_view(app, view).await,
        }
        Ok(CommandStatus::Success)
    }
}

pub(super) async fn run(app: &mut App<'_>, args: &TxnArgs) -> CommandResult {
    let mut source = LineSource::open(None)?;
    let is_terminal = source.is_terminal();
    if is_terminal {
        app.out.hint(COMMAND_SUMMARY);
    }
    let target = OpenTransaction::open(&app.client().await?, args).await?;
    loop {
        let Some(line) = source.next(PROMPT).await? else {
            return handle_end_of_input(app, target, is_terminal).await;
        };
        let step = match parse_line(&line) {
            Ok(ScriptLine::Blank) => continue,
            Ok(ScriptLine::Commit) => return target.commit(app).await,
            Ok(ScriptLine::Abort) => return target.abort(app).await,
            Ok(ScriptLine::Step(step)) => step,
            Err(problem) => {
                handle_step_error(app, Failure::Usage(problem), is_terminal)?;
                continue;
            }
        };
        match target.step(step).await {
            Ok(result) => output::print_step(app.out, &result)?,
            Err(failure) => handle_step_error(app, failure, is_terminal)?,
        }
    }
}

/// Handles the failure of one interactively entered operation. At a terminal, prints the error and
/// continues, so that a typing mistake does not lose the transaction. Returns the error if it ended
/// the transaction or the input is not a terminal.
fn handle_step_error(
    app: &mut App<'_>,
    failure: Failure,
    is_terminal: bool,
) -> Result<(), Failure> {
    let is_fatal = match &failure {
        Failure::Client(error) => {
            ["CONFLICT", "TXN_TOO_OLD", "VIEW_LOST"].contains(&error.reason())
        }
        Failure::Usage(_) | Failure::WithAdvice { .. } => false,
        Failure::Output(_) | Failure::Other(_) | Failure::Reported(_) => true,
    };
    if is_fatal || !is_terminal {
        return Err(failure);
    }
    app.out.failure(&failure);
    Ok(())
}

/// Aborts the transaction when the input ends without `commit` or `abort`. This is an error for a
/// read-write transaction from a program, because the program may have been interrupted.
async fn handle_end_of_input(
    app: &mut App<'_>,
    target: OpenTransaction,
    is_terminal: bool,
) -> CommandResult {
    let is_read_only = matches!(target, OpenTransaction::View(_));
    let aborted = target.abort(app).await;
    if is_terminal || is_read_only {
        return aborted;
    }
    Err(Failure::usage(
        "the input ended without `commit` or `abort`, so the transaction was aborted",
    ))
}
