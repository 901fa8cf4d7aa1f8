//! The simulation runs that every change must pass: a few fixed seeds, and a determinism check. To run more seeds, use
//! `scripts/chaos --simulate`.

#![allow(clippy::unwrap_used, reason = "a failed test panics")]

use std::process::Command;

/// Returns whether the program succeeded, and its output.
fn simulate(args: &[&str]) -> (bool, String) {
    let mut simulation = Command::new(env!("CARGO_BIN_EXE_roost-simulation"));
    let output = simulation.args(args).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn nothing_is_violated_with_any_of_these_seeds() {
    let (passed, output) = simulate(&["--seed", "1", "--seeds", "24", "--faults", "6"]);
    assert!(passed, "{output}");
    assert!(output.contains("24 seeds") && output.contains("no violation"), "{output}");
}

#[test]
fn a_seed_repeats_a_run_exactly() {
    let (passed, output) = simulate(&["--seed", "100", "--seeds", "2", "--faults", "6", "--twice"]);
    assert!(passed, "{output}");
}

/// `cargo test -p roost-simulation --features mutations`.
#[cfg(feature = "mutations")]
#[test]
fn deliberate_errors_are_detected() {
    let (seen, output) = simulate(&["--seed", "1", "--mutations"]);
    assert!(seen, "{output}");
}
