//! The `roostctl` binary. All logic is in the library, which the web console also uses.

fn main() -> std::process::ExitCode {
    roostctl::run(std::env::args_os())
}
