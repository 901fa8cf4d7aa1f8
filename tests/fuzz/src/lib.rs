//! What must hold for any input of the parsers that Roost has written itself. `scripts/fuzz` searches for inputs that
//! break it. The tests here try the seeds, random changes of them, and what was found.

#![allow(clippy::unwrap_used, reason = "a panic is how a check fails")]

#[path = "../../../src/roostd/server/authority.rs"]
mod authority;
mod certificates;
mod compressed;
mod frames;
mod headers;
mod json;
mod paths;
mod pieces;
#[path = "../../../src/roostd/server/ingress/s2.rs"]
mod s2;
mod snapshot;

pub struct Parser {
    pub name: &'static str,
    /// Panics if the parser misbehaves. Returns whether the input got past its first checks.
    pub check: fn(&[u8]) -> bool,
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub static PARSERS: [Parser; 7] = [
    Parser { name: "frames", check: frames::check, seeds: frames::seeds },
    Parser { name: "snapshot", check: snapshot::check, seeds: snapshot::seeds },
    Parser { name: "headers", check: headers::check, seeds: headers::seeds },
    Parser { name: "json", check: json::check, seeds: json::seeds },
    Parser { name: "paths", check: paths::check, seeds: paths::seeds },
    Parser { name: "certificates", check: certificates::check, seeds: certificates::seeds },
    Parser { name: "s2", check: compressed::check, seeds: compressed::seeds },
];

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn seeds_are_accepted_and_their_changes_break_nothing() {
        let mut random = StdRng::seed_from_u64(1);
        for parser in &PARSERS {
            for (number, seed) in (parser.seeds)().into_iter().enumerate() {
                assert!((parser.check)(&seed), "seed {number} of {} is rejected", parser.name);
                for _ in 0..200 {
                    let mut changed = seed.clone();
                    changed[random.random_range(0..seed.len())] = random.random();
                    (parser.check)(&changed);
                    (parser.check)(&changed[..random.random_range(0..seed.len())]);
                }
            }
        }
    }
}
