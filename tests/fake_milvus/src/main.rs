//! Simulated worker nodes. Everything is in the library, where it can be tested.

use std::process::ExitCode;

fn main() -> ExitCode {
    roost_sim::main()
}
