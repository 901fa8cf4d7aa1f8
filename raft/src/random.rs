//! Random numbers from the operating system, or from the seed that a simulation set for its thread.

use std::cell::RefCell;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

thread_local! {
    static SEEDED: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Seeds all random numbers that this crate generates on the current thread from now on.
pub fn seed(seed: u64) {
    SEEDED.set(Some(SmallRng::seed_from_u64(seed)));
}

pub fn next_u64() -> u64 {
    SEEDED.with_borrow_mut(|seeded| match seeded {
        Some(rng) => rng.next_u64(),
        None => rand::random(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_and_holds_for_its_thread_only() {
        let draw = |seeded: u64| {
            let thread = std::thread::spawn(move || {
                seed(seeded);
                [next_u64(), next_u64()]
            });
            thread.join().unwrap()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        seed(1);
        let other = std::thread::spawn(|| [next_u64(), next_u64()]).join().unwrap();
        assert_ne!(other, [next_u64(), next_u64()]);
    }
}
