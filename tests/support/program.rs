//! The programs under test.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Cargo sets these for a test. Some build scripts would run again if a nested cargo had them.
const OF_THE_TEST: [&str; 3] = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];

/// Returns the path of a program of this workspace, as its sources are now.
pub fn program(name: &str) -> PathBuf {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| {
        let tests = env::current_exe().unwrap();
        let folder = tests.parent().and_then(Path::parent).unwrap();
        // scripts/test has built them, and other tests run them at this moment.
        if env::var_os("BUILD_AS_TESTED").is_none() {
            build(folder);
        }
        folder.to_owned()
    });
    let program = FOLDER.join(name);
    assert!(program.exists(), "{} is not built", program.display());
    program
}

/// Cargo builds only the programs of a test's own package. With all targets, the features are those of `cargo test`.
fn build(folder: &Path) {
    let profile = folder.file_name().filter(|name| *name != "debug").unwrap_or("dev".as_ref());
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--all-targets", "--profile"]).arg(profile).arg("--target-dir").arg(folder.parent().unwrap());
    for (name, _) in env::vars_os() {
        if OF_THE_TEST.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            cargo.env_remove(name);
        }
    }
    let built = cargo.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")).output().unwrap();
    assert!(built.status.success(), "cannot build the programs:\n{}", String::from_utf8_lossy(&built.stderr));
}
