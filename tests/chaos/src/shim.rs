//! Libraries that are preloaded into the programs under test. They are compiled once per run.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

/// Compiles `source` into `directory`.
pub fn compile(source: &Path, directory: &Path) -> Result<PathBuf> {
    let library = directory.join("shim.so");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(source).arg("-ldl");
    let status = compiler.status().context("a C compiler named cc is needed")?;
    if status.success() { Ok(library) } else { bail!("cc could not compile {}", source.display()) }
}
