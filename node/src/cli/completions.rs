//! `completions SHELL`, and `man`, which generates the manual pages for packages.

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use p2p_node_daemon::error::Error;

use super::output::{CliFailure, Printer};

/// Arguments of `completions`.
#[derive(Args, Clone, Copy, Debug)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    #[arg(value_enum, value_name = "SHELL")]
    pub shell: Shell,
}

/// Arguments of `man`.
#[derive(Args, Clone, Debug)]
pub struct ManArgs {
    /// Existing directory to write the pages to
    #[arg(value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    pub directory: PathBuf,
}

/// Writes the manual pages.
pub(super) fn man(args: &ManArgs, program: Command) -> Result<(), CliFailure> {
    let cannot = |why| Error::failed(format!("The pages cannot be written to {}: {why}", args.directory.display()));
    Ok(clap_mangen::generate_to(program, &args.directory).map_err(cannot)?)
}

/// Prints the completion script.
pub(super) fn run(args: CompletionsArgs, mut program: Command, output: &mut Printer) -> Result<(), CliFailure> {
    // The script is buffered because the generator panics on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, "p2p-node", &mut script);
    output.bytes(&script)?;
    output.flush()
}
