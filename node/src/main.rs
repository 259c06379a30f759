//! The `kv-node` binary. It parses the arguments, runs the node, and converts the result into an
//! exit code.

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};
use meridian_node_server::config::{Args, ConfigError, ConfigFile, LogFormat, NodeConfig};

/// The global allocator. jemalloc is used because a long-running store fragments the heap of the
/// system allocator.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let args = Args::parse();
    if args.manual {
        return print_man_page();
    }
    init_logging(log_format(&args));
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: Args) -> Result<(), String> {
    let args = meridian_node::join(args).map_err(|error| error.to_string())?;
    let config = NodeConfig::load(&args).map_err(|error| error.to_string())?;
    for warning in config.unused_flag_warnings(&args) {
        tracing::warn!("{warning}");
    }
    meridian_node::run(config).map_err(|error| error.to_string())
}

fn print_man_page() -> ExitCode {
    let page = clap_mangen::Man::new(Args::command());
    match page.render(&mut std::io::stdout()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_closed) => ExitCode::FAILURE,
    }
}

/// Returns the log format from the arguments or the configuration file. Logging starts before the
/// configuration is validated, so that a configuration error is logged in the requested format.
fn log_format(args: &Args) -> LogFormat {
    let from_file = || -> Result<LogFormat, ConfigError> {
        args.config.as_deref().map_or(Ok(LogFormat::Text), |path| {
            ConfigFile::read(path).map(|file| file.log_format)
        })
    };
    args.log_format
        .unwrap_or_else(|| from_file().unwrap_or_default())
}

fn init_logging(format: LogFormat) {
    let filter = meridian_node::log_filter(std::env::var("RUST_LOG").ok().as_deref());
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    match format {
        LogFormat::Text => log.with_ansi(false).init(),
        LogFormat::Json => log.json().init(),
    }
}
