//! The manual pages and shell completions of a program, made from its command line.

use std::fs;
use std::io;
use std::path::Path;

use clap_complete::Shell;

/// Writes the folders `man` and `completions` below `folder`.
pub fn write(mut command: clap::Command, folder: &Path) -> io::Result<()> {
    let (pages, completions) = (folder.join("man"), folder.join("completions"));
    fs::create_dir_all(&pages)?;
    fs::create_dir_all(&completions)?;
    clap_mangen::generate_to(command.clone(), pages)?;
    let program = command.get_name().to_owned();
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        clap_complete::generate_to(shell, &mut command, &program, &completions)?;
    }
    Ok(())
}
