//! Locates the etcd binary that Roost is compared with.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

#[derive(Clone, Debug)]
pub struct Etcd {
    pub program: PathBuf,
    version: String,
    /// Whether the user chose the program. A distribution's etcd may be years old.
    is_explicit: bool,
}

impl Etcd {
    /// Reads the version of the binary at `path`, or of the etcd in PATH if no path is given.
    pub fn find(path: Option<&Path>) -> Result<Self> {
        // Each server runs in its own working directory, so the path must be absolute.
        let program = path.map_or(Ok(PathBuf::from("etcd")), std::path::absolute)?;
        let output = Command::new(&program).arg("--version").output();
        let output = output.with_context(|| format!("starting {}", program.display()))?;
        let version = parse_version(&String::from_utf8_lossy(&output.stdout));
        let version = version.with_context(|| format!("{} --version names no version of etcd", program.display()))?;
        Ok(Etcd { program, version, is_explicit: path.is_some() })
    }
}

impl fmt::Display for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "etcd {}{}", self.version, if self.is_explicit { "" } else { " of this system" })
    }
}

fn parse_version(output: &str) -> Option<String> {
    output.lines().find_map(|line| line.strip_prefix("etcd Version: ")).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_that_of_etcd_not_that_of_go() {
        assert_eq!(parse_version("Go Version: go1.19.8\netcd Version: 3.4.23\n").unwrap(), "3.4.23");
    }

    #[test]
    fn another_program_is_refused() {
        let error = Etcd::find(Some(Path::new("/bin/true"))).unwrap_err();
        assert_eq!(error.to_string(), "/bin/true --version names no version of etcd");
    }
}
