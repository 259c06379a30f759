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

mod parse;
mod source;

use std::time::Duration;

use clap::Parser as _;
use meridian_client::proto::admin::v1::TopologyRequest;
use rustix::process::Signal;

use self::parse::{Line, parse};
pub(crate) use self::source::Source;
use crate::app::{App, Clients};
use crate::args::{Cli, ClusterCommand, Command, ShellArgs, list};
use crate::commands;
use crate::commands::signals::Signals;
use crate::demo::cluster::Cluster;
use crate::exit::{Done, Failure, Outcome};
use crate::out::{Kept, Out};
use crate::settings::{RECORD_VARIABLE, Settings};

/// Maximum time that `use ZONE` spends checking whether the zone exists.
const ZONES_TIMEOUT: Duration = Duration::from_secs(2);

/// Help for the shell's built-in commands. It is printed after the `kv` commands, so that it stays
/// visible at the bottom of the terminal.
const VERBS: &str = "\
Shell commands:
  use ZONE                  send all later commands to ZONE
  block A B, heal           block or restore links between zones (short for fault block and fault heal)
  delay A B TIME            add latency between two zones (short for fault delay)
  loss A B PROBABILITY      drop messages between two zones (short for fault loss)
  kill NODE, start NODE     kill or restart a node of the demo cluster
  expect TEXT               fail unless the previous command's output contains TEXT
  exit                      leave the shell

Run COMMAND --help for details on a command.";

pub(crate) async fn run(args: ShellArgs, settings: &Settings, out: &mut Out) -> Outcome {
    let source = Source::open(args.script.as_deref())?;
    let record = std::env::var_os(RECORD_VARIABLE);
    let cluster = record.and_then(|path| Cluster::found_by(path.as_ref()));
    let mut shell = Shell::new(settings.clone(), cluster);
    shell.stops_on_error = args.stop_on_error;
    shell.run(source, out).await
}

/// The action that the shell takes after running a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum After {
    GoOn,
    Leave,
    /// The user cancelled the line with Ctrl-C, which also discards the lines that were pasted
    /// after it.
    Interrupted,
    /// A signal terminated the line, and the shell must exit.
    EndedBy(Signal),
}

/// The state that the shell keeps from one line to the next.
pub(crate) struct Shell {
    settings: Settings,
    clients: Clients,
    cluster: Option<Cluster>,
    last: Kept,
    signals: Option<Signals>,
    /// Whether a user types the lines at a terminal. If so, Ctrl-C cancels one line instead of
    /// exiting the shell.
    is_typed: bool,
    /// Whether the lines come from standard input, in which case commands must not read it.
    input_is_taken: bool,
    stops_on_error: bool,
}

impl Shell {
    pub(crate) fn new(settings: Settings, cluster: Option<Cluster>) -> Self {
        Self {
            settings,
            clients: Clients::default(),
            cluster,
            last: Kept::default(),
            signals: None,
            is_typed: false,
            input_is_taken: false,
            stops_on_error: false,
        }
    }

    pub(crate) fn into_cluster(self) -> Option<Cluster> {
        self.cluster
    }

    pub(crate) async fn run(&mut self, mut source: Source, out: &mut Out) -> Outcome {
        let mut first_failure = None;
        let mut number = 0_u64;
        self.is_typed = source.is_terminal();
        self.input_is_taken = source.is_input();
        self.signals = Some(Signals::listen()?);
        let stops = self.stops_on_error || source.is_script();
        loop {
            let prompt = self.prompt();
            let next = tokio::select! {
                biased;
                signal = ended(&mut self.signals, self.is_typed) => return Err(stopped(signal)),
                line = source.next(&prompt) => line?,
            };
            let Some(line) = next else {
                break;
            };
            number += 1;
            if source.is_script() && !matches!(parse(&line), Ok(Line::Nothing)) {
                out.hint(&format!("> {}", line.trim()));
            }
            let done = self.line(&line, out.json).await;
            let done = match done {
                Ok(After::Interrupted) => {
                    source.drop_pasted();
                    Err(stopped(Signal::INT))
                }
                done => done,
            };
            match done {
                Ok(After::GoOn | After::Interrupted) => {}
                Ok(After::Leave) => break,
                Ok(After::EndedBy(signal)) => return Err(stopped(signal)),
                Err(failure) if failure.is_unread() => {}
                Err(failure) => {
                    Out::keeping(out.json, self.last.clone()).failure(&failure);
                    if stops {
                        out.note(&failed(out.json, number, line.trim()));
                        return Err(Failure::Said(failure.code().max(1)));
                    }
                    first_failure.get_or_insert(failure.code().max(1));
                }
            }
        }
        match first_failure {
            Some(code) if !self.is_typed => Err(Failure::Said(code)),
            Some(_) | None => Ok(Done::AsAsked),
        }
    }

    fn prompt(&self) -> String {
        match &self.settings.zone {
            Some(zone) => format!("{zone}> "),
            None => "kv> ".to_owned(),
        }
    }

    async fn line(&mut self, line: &str, json: bool) -> Result<After, Failure> {
        match parse(line).map_err(Failure::Usage)? {
            Line::Nothing => Ok(After::GoOn),
            Line::Exit => Ok(After::Leave),
            Line::Help => self.say(json, &format!("{}\n{VERBS}", list::<ClusterCommand>())),
            Line::Use(zone) => self.go_on_in(zone).await,
            Line::Expect(text) => self.expect(&text),
            Line::Kill(name) => {
                let killed = self.demo()?.kill(&name).await?;
                self.say(json, &told("killed", &killed, "the node is not running"))
            }
            Line::Start(name) => {
                let started = self.demo()?.start(&name).await?;
                self.say(json, &told("started", &started, "the node is already up"))
            }
            Line::Command(words) => self.command(words, json).await,
        }
    }

    /// Switches to `zone` for later commands. Fails if the cluster reports that the zone does not
    /// exist.
    async fn go_on_in(&mut self, zone: Option<String>) -> Result<After, Failure> {
        if let Some(zone) = &zone {
            let zones = tokio::time::timeout(ZONES_TIMEOUT, Box::pin(self.zones())).await;
            // If the cluster does not respond, the list is empty and any zone is accepted.
            refuse_unknown(zone, &zones.unwrap_or_default())?;
        }
        self.settings.zone = zone;
        Ok(After::GoOn)
    }

    /// Returns the names of the cluster's zones, or an empty list if they cannot be fetched.
    async fn zones(&mut self) -> Vec<String> {
        let anywhere = Settings {
            zone: None,
            ..self.settings.clone()
        };
        let Ok(client) = self.clients.client(&anywhere).await else {
            return Vec::new();
        };
        let admin = client.admin();
        let topology =
            admin.any_node(|node| async move { node.topology(TopologyRequest {}).await });
        let zones = topology.await.map(|topology| topology.zones);
        let zones = zones.unwrap_or_default().into_iter();
        zones.map(|zone| zone.name).collect()
    }

    fn say(&self, json: bool, text: &str) -> Result<After, Failure> {
        self.last.clear();
        Out::keeping(json, self.last.clone()).line(text)?;
        Ok(After::GoOn)
    }

    fn demo(&mut self) -> Result<&mut Cluster, Failure> {
        let missing = || {
            Failure::usage(
                "the `kill` and `start` commands need a demo cluster. Start one with: kv demo",
            )
        };
        self.cluster.as_mut().ok_or_else(missing)
    }

    fn expect(&self, text: &str) -> Result<After, Failure> {
        let found = self.last.text();
        if found.contains(text) {
            return Ok(After::GoOn);
        }
        Err(Failure::other(format!(
            "expected {text:?} in the output of the previous command"
        )))
    }

    async fn command(&mut self, words: Vec<String>, json: bool) -> Result<After, Failure> {
        self.last.clear();
        let cli = match Cli::try_parse_from(std::iter::once("kv".to_owned()).chain(words.clone())) {
            Ok(cli) => cli,
            Err(error) => return self.explain(&error, json),
        };
        let Command::OnCluster(command) = cli.command else {
            return Err(Failure::usage(
                "this command is not available inside kv shell: run it from your system shell",
            ));
        };
        if self.input_is_taken && command.reads_input() {
            return Err(Failure::usage(
                "this command cannot read standard input, because kv shell is reading its commands from it. Pass the data in a file, \
                 or use kv shell --script FILE",
            ));
        }
        let settings = self.settings.overridden_by(&cli.global)?;
        let mut out = Out::keeping(json || cli.global.json, self.last.clone());
        let mut app = App::new(settings, &mut self.clients, &mut out);
        app.is_scripted = !self.is_typed;
        (app.is_in_shell, app.line) = (true, words);
        let (heeds_signals, heeds_interrupts) = (command.heeds_signals(), command.is_transfer());
        let running = Box::pin(commands::run(&mut app, *command));
        if heeds_signals {
            return running.await.map(|_done| After::GoOn);
        }
        tokio::select! {
            biased;
            outcome = running => outcome.map(|_done| After::GoOn),
            signal = ended(&mut self.signals, heeds_interrupts) => if self.is_typed && signal == Signal::INT {
                Ok(After::Interrupted)
            } else {
                Ok(After::EndedBy(signal))
            },
        }
    }

    /// Prints the help if `error` is a request for help. Any other clap error becomes a usage
    /// failure.
    fn explain(&self, error: &clap::Error, json: bool) -> Result<After, Failure> {
        let text = error.render().to_string();
        if error.use_stderr() {
            let text = text.trim_end();
            Err(Failure::Usage(
                text.strip_prefix("error: ").unwrap_or(text).to_owned(),
            ))
        } else {
            Out::keeping(json, self.last.clone()).line(text.trim_end())?;
            Ok(After::GoOn)
        }
    }
}

fn refuse_unknown(zone: &str, zones: &[String]) -> Result<(), Failure> {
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
async fn ended(signals: &mut Option<Signals>, but_interrupts: bool) -> Signal {
    let Some(signals) = signals else {
        return std::future::pending().await;
    };
    loop {
        let signal = signals.next().await;
        if signal != Signal::INT || !but_interrupts {
            return signal;
        }
    }
}

fn stopped(signal: Signal) -> Failure {
    if signal == Signal::INT {
        return Failure::other("interrupted");
    }
    Failure::signalled(signal)
}

/// Formats the message that identifies the line at which a script failed.
fn failed(as_json: bool, number: u64, line: &str) -> String {
    if as_json {
        return serde_json::json!({"line": number, "failed": line}).to_string();
    }
    format!("line {number} failed: {line}")
}

fn told(verb: &str, names: &[String], otherwise: &str) -> String {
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
        let settings = Settings {
            endpoints: vec!["127.0.0.1:1".to_owned()],
            zone: None,
            keyspace: None,
            timeout: Duration::from_millis(500),
            session: None,
            forward: false,
            tls: crate::settings::Certificates::default(),
            login: None,
        };
        Shell::new(settings, None)
    }

    async fn script(lines: &str) -> Outcome {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("script");
        std::fs::write(&path, lines).unwrap();
        let mut out = Out::kept_only(false, Kept::default());
        shell()
            .run(Source::open(Some(&path)).unwrap(), &mut out)
            .await
    }

    #[tokio::test]
    async fn a_script_that_does_what_it_expects_succeeds() {
        assert!(
            script("# help\nhelp\nexpect kill NODE\n!put k v\n")
                .await
                .is_ok()
        );
    }

    #[tokio::test]
    async fn a_script_stops_at_an_expectation_that_is_not_met() {
        let failure = script("help\nexpect nothing of this\nexit")
            .await
            .unwrap_err();
        assert_eq!(failure.code(), 1);
    }

    #[tokio::test]
    async fn a_script_stops_at_a_command_that_fails() {
        let failure = script("get k\nexit").await.unwrap_err();
        assert_eq!(failure.code(), 5);
        assert_eq!(script("frobnicate").await.unwrap_err().code(), 2);
        assert_eq!(script("kill n1").await.unwrap_err().code(), 2);
        assert_eq!(script("demo").await.unwrap_err().code(), 2);
    }

    #[tokio::test]
    async fn nothing_runs_after_leaving() {
        assert!(script("exit\nfrobnicate").await.is_ok());
    }

    #[test]
    fn a_zone_that_is_not_there_is_refused_with_those_that_are() {
        let zones = ["us-east".to_owned(), "eu-west".to_owned()];
        assert!(refuse_unknown("eu-west", &zones).is_ok());
        assert!(refuse_unknown("eu-west", &[]).is_ok(), "nobody answers");
        let refused = format!("{:?}", refuse_unknown("shop", &zones).unwrap_err());
        assert!(refused.contains("us-east, eu-west"), "{refused}");
    }

    #[tokio::test]
    async fn the_zone_in_use_is_shown_and_may_be_left() {
        let mut shell = shell();
        shell.line("use eu-west", false).await.unwrap();
        assert_eq!(shell.prompt(), "eu-west> ");
        shell.line("use", false).await.unwrap();
        assert_eq!(shell.prompt(), "kv> ");
    }
}
