//! Fuzz targets for Roost's hand-written parsers. `scripts/fuzz` searches for inputs that violate their invariants. The
//! tests here run the seeds, random mutations of the seeds, and inputs that the fuzzer has found.

#![allow(clippy::unwrap_used, reason = "a panic is how a check fails")]

#[path = "../../../src/roostd/server/url_authority.rs"]
mod authority;
mod certificates;
mod chunked;
mod compressed;
mod frames;
mod headers;
mod json;
mod paths;
#[path = "../../../src/roostd/server/ingress/s2.rs"]
mod s2;
mod snapshot;

pub struct FuzzTarget {
    pub name: &'static str,
    /// Panics if the parser misbehaves. Returns whether the input passed the parser's initial validation.
    pub check: fn(&[u8]) -> bool,
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub static TARGETS: [FuzzTarget; 7] = [
    FuzzTarget { name: "frames", check: frames::check, seeds: frames::seeds },
    FuzzTarget { name: "snapshot", check: snapshot::check, seeds: snapshot::seeds },
    FuzzTarget { name: "headers", check: headers::check, seeds: headers::seeds },
    FuzzTarget { name: "json", check: json::check, seeds: json::seeds },
    FuzzTarget { name: "paths", check: paths::check, seeds: paths::seeds },
    FuzzTarget { name: "certificates", check: certificates::check, seeds: certificates::seeds },
    FuzzTarget { name: "s2", check: compressed::check, seeds: compressed::seeds },
];

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn seeds_are_accepted_and_their_changes_break_nothing() {
        let mut rng = StdRng::seed_from_u64(1);
        for parser in &TARGETS {
            for (number, seed) in (parser.seeds)().into_iter().enumerate() {
                assert!((parser.check)(&seed), "seed {number} of {} is rejected", parser.name);
                for _ in 0..200 {
                    let mut changed = seed.clone();
                    changed[rng.random_range(0..seed.len())] = rng.random();
                    (parser.check)(&changed);
                    (parser.check)(&changed[..rng.random_range(0..seed.len())]);
                }
            }
        }
    }
}
