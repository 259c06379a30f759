//! The `--yes` flag, which skips the confirmation prompt that irreversible commands show at a
//! terminal.

use clap::Args;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct ConfirmArgs {
    /// Skip the confirmation prompt, which only appears at a terminal
    #[arg(long)]
    pub(crate) yes: bool,
}
