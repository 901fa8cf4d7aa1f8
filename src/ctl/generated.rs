//! What is generated from the definition of the command line: manual pages and shell completions.

use std::path::Path;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::Cli;
use crate::context::Context;
use crate::exit::CtlError;

pub fn write_manuals(dir: &Path) -> Result<(), CtlError> {
    roost_platform::process::manuals::write(Cli::command(), dir).map_err(|error| CtlError::io(dir.display(), &error))
}

pub fn print_completion(ctx: &Context, shell: Shell) -> Result<(), CtlError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "roostctl", &mut script);
    (ctx.output.write)(String::from_utf8_lossy(&script).trim_end())
}
