//! `kv shell`: runs commands line by line, and adds built-in commands for the demo cluster.
//!
//! The effect of a failed line depends on the source of the lines:
//!
//! * A script stops at the first failure.
//! * Lines from standard input all run, unless `--stop-on-error` is set. The exit code reports the
//!   first failure.
//! * At a terminal, the shell prints the error and continues.
//!
//! A missing key, a key in conflict and a broken output pipe do not count as failures.

mod line_source;
mod parse;

use std::time::Duration;

use meridian_client::proto::admin::v1::TopologyRequest;
use rustix::process::Signal;

pub(crate) use self::line_source::LineSource;
use self::parse::{ShellLine, parse};
use crate::app::{App, ClientCache};
use crate::args::{ClusterCommand, Command, ShellArgs, command_list};
use crate::commands;
use crate::commands::signals::SignalListener;
use crate::demo::cluster::DemoCluster;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::output_streams::{CapturedOutput, OutputStreams};
use crate::profile::Profiles;
use crate::settings::{ConnectionSettings, DEMO_STATE_VARIABLE};

/// Maximum time that `use ZONE` spends checking whether the zone exists.
const ZONES_TIMEOUT: Duration = Duration::from_secs(2);

/// Help for the shell's built-in commands. It is printed after the `kv` commands, so that it stays
/// visible at the bottom of the terminal.
const BUILTINS_HELP: &str = "\
Shell commands:
  use ZONE                  send all later commands to ZONE
  block A B, heal           block or restore links between zones (short for fault block and fault heal)
  delay A B TIME            add latency between two zones (short for fault delay)
  loss A B PROBABILITY      drop messages between two zones (short for fault loss)
  kill NODE, start NODE     kill or restart a node of the demo cluster
  expect TEXT               fail unless the previous command's output contains TEXT
  exit                      leave the shell

Run COMMAND --help for details on a command.";

pub(crate) async fn run(
    args: ShellArgs,
    settings: &ConnectionSettings,
    out: &mut OutputStreams,
) -> CommandResult {
    let source = LineSource::open(args.script.as_deref())?;
    let state_file = std::env::var_os(DEMO_STATE_VARIABLE);
    let cluster = state_file.and_then(|path| DemoCluster::attach(path.as_ref()));
    let mut shell = Shell::new(settings.clone(), cluster);
    shell.stops_on_error = args.stop_on_error;
    shell.run(source, out).await
}

/// The action that the shell takes after running a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShellAction {
    Continue,
    Exit,
    /// The user cancelled the line with Ctrl-C, which also discards the lines that were pasted
    /// after it.
    Interrupted,
    /// A termination signal arrived while the line was running, and the shell must exit.
    Signalled(Signal),
}

/// The state that the shell keeps from one line to the next.
pub(crate) struct Shell {
    settings: ConnectionSettings,
    clients: ClientCache,
    cluster: Option<DemoCluster>,
    last_output: CapturedOutput,
    signals: Option<SignalListener>,
    /// Whether a user types the lines at a terminal. If so, Ctrl-C cancels one line instead of
    /// exiting the shell.
    is_interactive: bool,
    /// Whether the lines come from standard input, in which case commands must not read it.
    reads_stdin: bool,
    stops_on_error: bool,
}

impl Shell {
    pub(crate) fn new(settings: ConnectionSettings, cluster: Option<DemoCluster>) -> Self {
        Self {
            settings,
            clients: ClientCache::default(),
            cluster,
            last_output: CapturedOutput::default(),
            signals: None,
            is_interactive: false,
            reads_stdin: false,
            stops_on_error: false,
        }
    }

    pub(crate) fn into_cluster(self) -> Option<DemoCluster> {
        self.cluster
    }

    pub(crate) async fn run(
        &mut self,
        mut source: LineSource,
        out: &mut OutputStreams,
    ) -> CommandResult {
        let mut first_failure = None;
        let mut line_number = 0_u64;
        self.is_interactive = source.is_terminal();
        self.reads_stdin = source.is_stdin();
        self.signals = Some(SignalListener::listen()?);
        let stop_on_error = self.stops_on_error || source.is_script();
        loop {
            let prompt = self.prompt();
            let next = tokio::select! {
                biased;
                signal = wait_for_signal(&mut self.signals, self.is_interactive) => return Err(signal_failure(signal)),
                line = source.next(&prompt) => line?,
            };
            let Some(line) = next else {
                break;
            };
            line_number += 1;
            if source.is_script() && !matches!(parse(&line), Ok(ShellLine::Blank)) {
                out.hint(&format!("> {}", line.trim()));
            }
            let result = self.run_line(&line, out.json).await;
            let result = match result {
                Ok(ShellAction::Interrupted) => {
                    source.discard_pasted();
                    Err(signal_failure(Signal::INT))
                }
                result => result,
            };
            match result {
                Ok(ShellAction::Continue | ShellAction::Interrupted) => {}
                Ok(ShellAction::Exit) => break,
                Ok(ShellAction::Signalled(signal)) => return Err(signal_failure(signal)),
                Err(failure) if failure.is_broken_pipe() => {}
                Err(failure) => {
                    OutputStreams::capturing(out.json, self.last_output.clone()).failure(&failure);
                    if stop_on_error {
                        out.note(&failed_line_message(out.json, line_number, line.trim()));
                        return Err(Failure::Reported(failure.code().max(1)));
                    }
                    first_failure.get_or_insert(failure.code().max(1));
                }
            }
        }
        match first_failure {
            Some(code) if !self.is_interactive => Err(Failure::Reported(code)),
            Some(_) | None => Ok(CommandStatus::Success),
        }
    }

    fn prompt(&self) -> String {
        match &self.settings.zone {
            Some(zone) => format!("{zone}> "),
            None => "kv> ".to_owned(),
        }
    }

    async fn run_line(&mut self, line: &str, json: bool) -> Result<ShellAction, Failure> {
        match parse(line).map_err(Failure::Usage)? {
            ShellLine::Blank => Ok(ShellAction::Continue),
            ShellLine::Exit => Ok(ShellAction::Exit),
            ShellLine::Help => self.print(
                json,
                &format!("{}\n{BUILTINS_HELP}", command_list::<ClusterCommand>()),
            ),
            ShellLine::Use(zone) => self.use_zone(zone).await,
            ShellLine::Expect(text) => self.expect(&text),
            ShellLine::Kill(name) => {
                let killed = self.demo_cluster()?.kill(&name).await?;
                self.print(
                    json,
                    &nodes_message("killed", &killed, "the node is not running"),
                )
            }
            ShellLine::Start(name) => {
                let started = self.demo_cluster()?.start(&name).await?;
                self.print(
                    json,
                    &nodes_message("started", &started, "the node is already up"),
                )
            }
            ShellLine::Command(words) => self.run_command(words, json).await,
        }
    }

    /// Switches to `zone` for later commands. Fails if the cluster reports that the zone does not
    /// exist.
    async fn use_zone(&mut self, zone: Option<String>) -> Result<ShellAction, Failure> {
        if let Some(zone) = &zone {
            let zones = tokio::time::timeout(ZONES_TIMEOUT, Box::pin(self.fetch_zones())).await;
            // If the cluster does not respond, the list is empty and any zone is accepted.
            check_zone_exists(zone, &zones.unwrap_or_default())?;
        }
        self.settings.zone = zone;
        Ok(ShellAction::Continue)
    }

    /// Returns the names of the cluster's zones, or an empty list if they cannot be fetched.
    async fn fetch_zones(&mut self) -> Vec<String> {
        let any_zone = ConnectionSettings {
            zone: None,
            ..self.settings.clone()
        };
        let Ok(client) = self.clients.client(&any_zone).await else {
            return Vec::new();
        };
        let admin = client.admin();
        let topology =
            admin.any_node(|node| async move { node.topology(TopologyRequest {}).await });
        let zones = topology.await.map(|topology| topology.zones);
        let zones = zones.unwrap_or_default().into_iter();
        zones.map(|zone| zone.name).collect()
    }

    fn print(&self, json: bool, text: &str) -> Result<ShellAction, Failure> {
        self.last_output.clear();
        OutputStreams::capturing(json, self.last_output.clone()).line(text)?;
        Ok(ShellAction::Continue)
    }

    fn demo_cluster(&mut self) -> Result<&mut DemoCluster, Failure> {
        let missing = || {
            Failure::usage(
                "the `kill` and `start` commands need a demo cluster. Start one with: kv demo",
            )
        };
        self.cluster.as_mut().ok_or_else(missing)
    }

    fn expect(&self, text: &str) -> Result<ShellAction, Failure> {
        let output = self.last_output.text();
        if output.contains(text) {
            return Ok(ShellAction::Continue);
        }
        Err(Failure::other(format!(
            "expected {text:?} in the output of the previous command"
        )))
    }

    async fn run_command(
        &mut self,
        words: Vec<String>,
        json: bool,
    ) -> Result<ShellAction, Failure> {
        self.last_output.clear();
        let args: Vec<_> = std::iter::once("kv".into())
            .chain(words.iter().map(Into::into))
            .collect();
        let cli = match crate::command_line::parse(&args) {
            Ok(cli) => cli,
            Err(error) => return self.handle_clap_error(&error, json),
        };
        let mut out = OutputStreams::capturing(json || cli.global.json, self.last_output.clone());
        if let Some(name) = &cli.global.profile {
            if Profiles::load()?.resolve(Some(name))? != self.settings.profile {
                return Err(Failure::usage(
                    "--profile cannot change inside kv shell: run `kv --profile NAME shell`",
                ));
            }
            out.hint("warning: --profile has no effect inside kv shell; omit it");
        }
        crate::global_flags::check(&cli, &mut out)?;
        let Command::OnCluster(command) = cli.command else {
            return Err(Failure::usage(
                "this command is not available inside kv shell: run it from your system shell",
            ));
        };
        if self.reads_stdin && command.reads_stdin() {
            return Err(Failure::usage(
                "this command cannot read standard input, because kv shell is reading its commands from it. Pass the data in a file, \
                 or use kv shell --script FILE",
            ));
        }
        let settings = self.settings.overridden_by(&cli.global)?;
        let mut app = App::new(settings, &mut self.clients, &mut out);
        app.is_scripted = !self.is_interactive;
        (app.is_in_shell, app.command_line) = (true, words);
        let (handles_signals, handles_interrupts) =
            (command.handles_signals(), command.is_transfer());
        let running = Box::pin(commands::run(&mut app, *command));
        if handles_signals {
            return running.await.map(|_status| ShellAction::Continue);
        }
        tokio::select! {
            biased;
            outcome = running => outcome.map(|_status| ShellAction::Continue),
            signal = wait_for_signal(&mut self.signals, handles_interrupts) => if self.is_interactive && signal == Signal::INT {
                Ok(ShellAction::Interrupted)
            } else {
                Ok(ShellAction::Signalled(signal))
            },
        }
    }

    /// Prints the help if `error` is a request for help. Any other clap error becomes a usage
    /// failure.
    fn handle_clap_error(&self, error: &clap::Error, json: bool) -> Result<ShellAction, Failure> {
        let text = error.render().to_string();
        if error.use_stderr() {
            let text = text.trim_end();
            Err(Failure::Usage(
                text.strip_prefix("error: ").unwrap_or(text).to_owned(),
            ))
        } else {
            OutputStreams::capturing(json, self.last_output.clone()).line(text.trim_end())?;
            Ok(ShellAction::Continue)
        }
    }
}

fn check_zone_exists(zone: &str, zones: &[String]) -> Result<(), Failure> {
    if zones.is_empty() || zones.iter().any(|known| known == zone) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "zone {zone} does not exist. The cluster's zones are {}",
        zones.join(", ")
    )))
}

/// Waits for a signal that should terminate the current operation. Skips SIGINT if
/// `ignore_interrupts` is set, because other code handles it.
async fn wait_for_signal(signals: &mut Option<SignalListener>, ignore_interrupts: bool) -> Signal {
    let Some(signals) = signals else {
        return std::future::pending().await;
    };
    loop {
        let signal = signals.next().await;
        if signal != Signal::INT || !ignore_interrupts {
            return signal;
        }
    }
}

fn signal_failure(signal: Signal) -> Failure {
    if signal == Signal::INT {
        return Failure::other("interrupted");
    }
    Failure::signalled(signal)
}

/// Formats the message that identifies the line at which a script failed.
fn failed_line_message(as_json: bool, line_number: u64, line: &str) -> String {
    if as_json {
        return serde_json::json!({"line": line_number, "failed": line}).to_string();
    }
    format!("line {line_number} failed: {line}")
}

fn nodes_message(verb: &str, names: &[String], otherwise: &str) -> String {
    if names.is_empty() {
        otherwise.to_owned()
    } else {
        format!("{verb} {}", names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell() -> Shell {
        let settings = ConnectionSettings {
            endpoints: vec!["127.0.0.1:1".to_owned()],
            zone: None,
            keyspace: None,
            timeout: Duration::from_millis(500),
            is_timeout_explicit: true,
            session: None,
            forward: false,
            via_endpoint: false,
            profile: crate::profile::Profile::default(),
            tls: crate::settings::CertificatePaths::default(),
            login: None,
        };
        Shell::new(settings, None)
    }

    async fn run_script(lines: &str) -> CommandResult {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("script");
        std::fs::write(&path, lines).unwrap();
        let mut out = OutputStreams::capture_only(false, CapturedOutput::default());
        shell()
            .run(LineSource::open(Some(&path)).unwrap(), &mut out)
            .await
    }

    #[tokio::test]
    async fn script_succeeds_when_its_expectations_are_met() {
        assert!(
            run_script("# help\nhelp\nexpect kill NODE\n!put k v\n")
                .await
                .is_ok()
        );
    }

    #[tokio::test]
    async fn script_stops_at_an_unmet_expectation() {
        let failure = run_script("help\nexpect nothing of this\nexit")
            .await
            .unwrap_err();
        assert_eq!(failure.code(), 1);
    }

    #[tokio::test]
    async fn script_stops_at_a_failing_command() {
        let failure = run_script("get k\nexit").await.unwrap_err();
        assert_eq!(failure.code(), 5);
        assert_eq!(run_script("frobnicate").await.unwrap_err().code(), 2);
        assert_eq!(run_script("kill n1").await.unwrap_err().code(), 2);
        assert_eq!(run_script("demo").await.unwrap_err().code(), 2);
    }

    #[tokio::test]
    async fn no_line_runs_after_exit() {
        assert!(run_script("exit\nfrobnicate").await.is_ok());
    }

    #[test]
    fn unknown_zone_is_rejected_with_the_list_of_zones() {
        let zones = ["us-east".to_owned(), "eu-west".to_owned()];
        assert!(check_zone_exists("eu-west", &zones).is_ok());
        assert!(check_zone_exists("eu-west", &[]).is_ok(), "nobody answers");
        let message = format!("{:?}", check_zone_exists("shop", &zones).unwrap_err());
        assert!(message.contains("us-east, eu-west"), "{message}");
    }

    #[tokio::test]
    async fn prompt_shows_the_current_zone_until_it_is_cleared() {
        let mut shell = shell();
        shell.run_line("use eu-west", false).await.unwrap();
        assert_eq!(shell.prompt(), "eu-west> ");
        shell.run_line("use", false).await.unwrap();
        assert_eq!(shell.prompt(), "kv> ");
    }
}
