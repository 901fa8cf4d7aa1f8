//! The programs under test.

use std::env;
use std::path::{Path, PathBuf};

/// Returns the path of a program of this workspace, which was built together with these tests.
pub fn program(name: &str) -> PathBuf {
    let tests = env::current_exe().unwrap();
    let program = tests.parent().and_then(Path::parent).unwrap().join(name);
    assert!(
        program.exists(),
        "{} is not built: cargo build --workspace --all-targets, or scripts/test",
        program.display()
    );
    program
}
