//! Builds and locates the programs under test.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Cargo sets these variables for a test. If a nested cargo inherited them, some build scripts would run again.
const TEST_ENV_PREFIXES: [&str; 3] = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];

/// Returns the path of a workspace binary, built from the current sources.
pub fn program(name: &str) -> PathBuf {
    static BIN_DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        let test_exe = env::current_exe().unwrap();
        // Cargo keeps a test somewhere below the folder `build`, and the programs beside that.
        let dir = test_exe.ancestors().find(|dir| dir.ends_with("build")).and_then(Path::parent).unwrap();
        // Skip the build under scripts/test: it has built the binaries, and other tests may be running them.
        if env::var_os("BUILD_AS_TESTED").is_none() {
            build(dir);
        }
        dir.to_owned()
    });
    let program = BIN_DIR.join(name);
    assert!(program.exists(), "{} is not built", program.display());
    program
}

/// Cargo builds only the programs of a test's own package. With all targets, the features are those of `cargo test`.
fn build(dir: &Path) {
    let profile = dir.file_name().filter(|name| *name != "debug").unwrap_or("dev".as_ref());
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--all-targets", "--profile"]).arg(profile).arg("--target-dir").arg(dir.parent().unwrap());
    for (name, _) in env::vars_os() {
        if TEST_ENV_PREFIXES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let output = cargo.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")).output().unwrap();
    assert!(output.status.success(), "cannot build the programs:\n{}", String::from_utf8_lossy(&output.stderr));
}
