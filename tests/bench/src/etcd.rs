//! The etcd on the other side of the comparison.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

#[derive(Clone, Debug)]
pub struct Etcd {
    pub program: PathBuf,
    version: String,
    /// Whether the user chose the program. A distribution's etcd may be years old.
    named: bool,
}

impl Etcd {
    /// Asks the named program for its version, or else the one in PATH.
    pub fn find(named: Option<&Path>) -> Result<Self> {
        // Servers run in directories of their own, where a relative path means something else.
        let program = named.map_or(Ok(PathBuf::from("etcd")), std::path::absolute)?;
        let output = Command::new(&program).arg("--version").output();
        let output = output.with_context(|| format!("starting {}", program.display()))?;
        let version = version_in(&String::from_utf8_lossy(&output.stdout));
        let version = version.with_context(|| format!("{} --version names no version of etcd", program.display()))?;
        Ok(Etcd { program, version, named: named.is_some() })
    }
}

impl fmt::Display for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "etcd {}{}", self.version, if self.named { "" } else { " of this system" })
    }
}

fn version_in(output: &str) -> Option<String> {
    output.lines().find_map(|line| line.strip_prefix("etcd Version: ")).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_that_of_etcd_not_that_of_go() {
        assert_eq!(version_in("Go Version: go1.19.8\netcd Version: 3.4.23\n").unwrap(), "3.4.23");
    }

    #[test]
    fn another_program_is_refused() {
        let error = Etcd::find(Some(Path::new("/bin/true"))).unwrap_err();
        assert_eq!(error.to_string(), "/bin/true --version names no version of etcd");
    }
}
