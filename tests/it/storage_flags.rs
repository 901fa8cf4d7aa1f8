//! The scripts compile RocksDB themselves, and a plain `cargo build` leaves it to the build script of librocksdb-sys.
//! Both must set the same definitions, or the two programs behave differently.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

const TARGET: &str = "x86_64-unknown-linux-gnu";

#[test]
fn the_scripts_set_the_definitions_of_the_crate() {
    let (script, features) = build_script();
    let crate_defines = definitions(&script, &features);
    assert!(crate_defines.contains("OS_LINUX"), "the build script was not understood: {crate_defines:?}");
    let list = "source scripts/lib/rocksdb.sh && ROOST_PROFILE=release rocksdb_flags crate lz4";
    let flags = output(Command::new("bash").args(["-c", list]));
    let script_defines: BTreeSet<_> =
        flags.lines().filter_map(|flag| flag.strip_prefix("-D")).map(str::to_owned).collect();
    assert_eq!(script_defines, crate_defines, "scripts/lib/rocksdb.sh (left) must follow the crate (right)");
}

/// Runs a program in the checkout.
fn output(command: &mut Command) -> String {
    let output = command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the crate's build script in the version of Cargo.lock, and the features that Roost turns on.
fn build_script() -> (String, Vec<Value>) {
    let arguments = ["metadata", "--locked", "--format-version", "1", "--filter-platform", TARGET];
    let metadata: Value = serde_json::from_str(&output(Command::new(env!("CARGO")).args(arguments))).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let package = packages.iter().find(|package| package["name"] == "librocksdb-sys").unwrap();
    let nodes = metadata["resolve"]["nodes"].as_array().unwrap();
    let node = nodes.iter().find(|node| node["id"] == package["id"]).unwrap();
    let script = Path::new(package["manifest_path"].as_str().unwrap()).with_file_name("build.rs");
    (fs::read_to_string(script).unwrap(), node["features"].as_array().unwrap().clone())
}

/// Returns what the script defines for the library on [`TARGET`], as `NAME` or `NAME=VALUE`.
fn definitions(script: &str, features: &[Value]) -> BTreeSet<String> {
    let (_, body) = script.split_once("fn build_rocksdb() {").unwrap();
    let (body, _) = body.split_once("\n}").unwrap();
    let lines: Vec<&str> = body.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
    let code = lines.join(" ");
    let mut blocks = Vec::new();
    let mut found = BTreeSet::new();
    for piece in code.split_inclusive(['{', '}', ';']).map(str::trim) {
        if let Some(head) = piece.strip_suffix('{') {
            blocks.push(head.trim());
        } else if piece.ends_with('}') {
            blocks.pop();
        } else if piece.contains(".define(") && blocks.iter().all(|head| is_entered(head, features)) {
            let strings: Vec<&str> = piece.split('"').skip(1).step_by(2).collect();
            found.insert(strings.join("="));
        }
    }
    found
}

/// Evaluates the condition of a block. The branches of an `else if` are assumed to be mutually exclusive.
fn is_entered(head: &str, features: &[Value]) -> bool {
    let head = head.replace("#[cfg(", "if cfg!(").replace(")] if ", ") && ");
    let condition = head.trim_start_matches("else ").trim_start_matches("if ");
    condition.split(" && ").all(|term| eval_term(term, features))
}

fn eval_term(term: &str, features: &[Value]) -> bool {
    match term.split('"').collect::<Vec<_>>()[..] {
        ["cfg!(feature = ", name, ")"] => features.contains(&Value::from(name)),
        ["target.contains(", part, ")"] => TARGET.contains(part),
        ["!target.contains(", part, ")"] => !TARGET.contains(part),
        ["&target != ", other, ""] => TARGET != other,
        ["env::var(", "CARGO_CFG_TARGET_POINTER_WIDTH", ").unwrap() != ", bits, ""] => bits != "64",
        _ => panic!("a definition depends on `{term}`, which this test cannot evaluate yet"),
    }
}
