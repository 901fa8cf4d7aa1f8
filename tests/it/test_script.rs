//! Tests the control flow of `scripts/test`, with stubs in place of its parts.

use std::fs;
use std::process::Command;

use crate::manual::page::root;

const FIRST_TIER: &str = "build_tests clients released_clusters rust setup_nextest simulation";
const SECOND_TIER: &str = "build_tests cases chaos documentation lint monitoring other_rust packages recorded_answers \
                           setup_system system_clients system_rust";
/// The line of the script at which all functions are defined.
const AFTER_FUNCTIONS: &str = "\ncd \"$CHECKOUT\"\n";

struct ScriptRun {
    code: Option<i32>,
    printed: String,
}

impl ScriptRun {
    /// Starts the script as a background job of a shell. Each part succeeds unless `functions` redefines it.
    fn start(functions: &str, arguments: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(root().join("scripts/lib"), dir.path().join("lib")).unwrap();
        let names = [FIRST_TIER, SECOND_TIER, "setup_tools setup_rocksdb"].into_iter().flat_map(str::split_whitespace);
        let stubs: String = names.map(|name| format!("\n{name}() {{ echo ran {name}; }}")).collect();
        let text = fs::read_to_string(root().join("scripts/test")).unwrap();
        let (before, after) = text.split_once(AFTER_FUNCTIONS).unwrap();
        let script = dir.path().join("test");
        fs::write(&script, format!("{before}{stubs}\n{functions}\n{after}")).unwrap();
        let mut shell = Command::new("bash");
        shell.args(["-c", r#"bash "$@" 2>&1 & wait "$!""#, "shell"]).arg(script).args(arguments);
        let output = shell.env_remove("BUILD_AS_TESTED").env_remove("CLIPPY_ARGS").output().unwrap();
        ScriptRun { code: output.status.code(), printed: String::from_utf8(output.stdout).unwrap() }
    }

    /// Returns the parts with this result in the last table, sorted.
    fn parts(&self, result: &str) -> Vec<&str> {
        let (_, table) = self.printed.split_once("==> Results\n").expect(&self.printed);
        let lines = table.lines().filter(|line| line.contains(result));
        let mut names: Vec<&str> = lines.filter_map(|line| line.split_whitespace().next()).collect();
        names.sort_unstable();
        names
    }
}

#[test]
fn a_background_job_passes_and_its_parts_can_be_interrupted() {
    let run = ScriptRun::start("rust() { if sh -c 'kill -INT $$'; then false; fi; } 2>/dev/null", &[]);
    assert_eq!(run.code, Some(0), "{}", run.printed);
    assert_eq!(run.parts("passed").join(" "), FIRST_TIER, "{}", run.printed);
}

#[test]
fn a_part_ends_at_its_first_failure_and_all_others_run() {
    for (parts, arguments) in [(FIRST_TIER, &[][..]), (SECOND_TIER, &["--system"])] {
        for failing in parts.split(' ') {
            let run =
                ScriptRun::start(&format!("{failing}() {{ echo ran {failing}; false; echo went on; }}"), arguments);
            assert_eq!(run.code, Some(1), "{}", run.printed);
            assert_eq!(run.parts("FAILED"), [failing]);
            assert!(parts.split(' ').all(|part| run.printed.contains(&format!("ran {part}\n"))), "{}", run.printed);
            assert!(!run.printed.contains("went on"), "{}", run.printed);
        }
    }
}

#[test]
fn both_tiers_share_one_build_with_clippy_and_the_first_alone_takes_that_of_the_quick_start() {
    let build = r#"build_tests() { echo "built ${CLIPPY_ARGS:-plainly} with ${TESTED[*]}"; }"#;
    let first = ScriptRun::start(build, &[]).printed;
    assert!(first.contains("built plainly") && first.contains("--no-default-features"), "{first}");
    let both = ScriptRun::start(build, &["--all"]);
    assert_eq!(both.printed.matches("built -Dwarnings").count(), 1, "{}", both.printed);
    assert!(!both.printed.contains("--exclude"), "{}", both.printed);
    let passed = both.parts("passed");
    assert!(FIRST_TIER.split(' ').chain(SECOND_TIER.split(' ')).all(|part| passed.contains(&part)), "{passed:?}");
}

#[test]
fn the_cluster_tests_of_the_first_tier_exist() {
    let output = Command::new(std::env::current_exe().unwrap()).arg("--list").output().unwrap();
    let listed = String::from_utf8(output.stdout).unwrap();
    let tests: Vec<&str> = listed.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    let chosen = fs::read_to_string(root().join(".config/first-tier.txt")).unwrap();
    let missing: Vec<&str> = chosen.lines().filter(|line| !line.starts_with('#') && !tests.contains(line)).collect();
    assert!(missing.is_empty(), ".config/first-tier.txt names no test with {missing:?}");
}

#[test]
fn named_parts_run_after_a_failure_too() {
    let run = ScriptRun::start("lint() { die no; }", &["lint", "clients"]);
    assert_eq!(run.code, Some(1), "{}", run.printed);
    assert_eq!(run.parts("FAILED"), ["lint"]);
    let passed = ["clients", "documentation", "recorded_answers", "released_clusters", "system_clients"];
    assert_eq!(run.parts("passed"), passed);
}

#[test]
fn an_interrupt_starts_no_further_part() {
    let run = ScriptRun::start("lint() { kill -INT $$; false; }", &["lint", "chaos"]);
    assert_eq!(run.code, Some(130), "{}", run.printed);
    assert_eq!(run.parts("DID NOT END"), ["lint"]);
    assert!(!run.printed.contains("ran chaos"), "{}", run.printed);
}
