//! Embeds the Git commit for `--version`. A build from a source archive can set it in `ROOST_COMMIT`. Only the
//! binaries' two crates run this script, so that a new commit does not recompile their dependencies.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=ROOST_COMMIT");
    let commit = std::env::var("ROOST_COMMIT").ok().or_else(head_commit);
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo:rustc-env=ROOST_BUILD={} (commit {commit})", env!("CARGO_PKG_VERSION"));
}

fn head_commit() -> Option<String> {
    let package = std::env::current_dir().ok()?;
    let workspace = package.ancestors().find(|dir| dir.join("Cargo.lock").exists())?;
    // An unpacked archive may lie inside another project's repository.
    if !workspace.join(".git").exists() {
        return None;
    }
    // Git appends to the reflog whenever HEAD moves. Skip missing files, which would make Cargo rebuild every time.
    for name in ["HEAD", "logs/HEAD"] {
        let file = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&file).exists() {
            println!("cargo:rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
