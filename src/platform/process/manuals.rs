//! Generates a program's man pages and shell completions from its clap definition.

use std::fs;
use std::io;
use std::path::Path;

use clap_complete::Shell;

/// Writes the subdirectories `man` and `completions` into `dir`.
pub fn write(mut command: clap::Command, dir: &Path) -> io::Result<()> {
    let pages = dir.join("man");
    let completions = dir.join("completions");
    fs::create_dir_all(&pages)?;
    fs::create_dir_all(&completions)?;
    clap_mangen::generate_to(command.clone(), pages)?;
    let program = command.get_name().to_owned();
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        clap_complete::generate_to(shell, &mut command, &program, &completions)?;
    }
    Ok(())
}
