//! The server's binary. Its code is in `roost::server`, where it can be tested.

use std::process::ExitCode;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options, which `MALLOC_CONF` overrides. Without its own thread it returns memory only while threads
/// allocate, so an idle node would keep its peak.
#[cfg(all(feature = "jemalloc", target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "jemalloc finds its options under this symbol")]
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &[u8; 23] = b"background_thread:true\0";

fn main() -> ExitCode {
    roost::server::main()
}
