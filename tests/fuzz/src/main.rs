//! Runs libFuzzer on the parser that `ROOST_FUZZ_PARSER` names. Its corpus is `ROOST_FUZZ_CORPUS`.

#![no_main]
#![allow(clippy::expect_used, reason = "a test program")]

use std::path::PathBuf;
use std::sync::LazyLock;

use roost_fuzz::{FuzzTarget, TARGETS};

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let name = std::env::var("ROOST_FUZZ_PARSER").expect("ROOST_FUZZ_PARSER");
    TARGETS.iter().find(|target| target.name == name).expect("a known parser")
});

fn write_seeds() {
    let corpus = PathBuf::from(std::env::var_os("ROOST_FUZZ_CORPUS").expect("ROOST_FUZZ_CORPUS"));
    for (number, seed) in (TARGET.seeds)().into_iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{number}")), seed).expect("a writable corpus");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| {
    (TARGET.check)(input);
});
