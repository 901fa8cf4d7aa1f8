//! Named points around durable writes at which a crash test aborts the process. Without the `failpoints` feature they
//! compile to nothing. `ROOST_FAILPOINTS=name[:hit]` selects the point and the hit on which it fires (default 1).

/// Aborts the process here if the environment selects this point.
#[cfg(feature = "failpoints")]
pub fn point(name: &str) {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    static ARMED: OnceLock<Option<(String, u64)>> = OnceLock::new();
    static HITS: AtomicU64 = AtomicU64::new(0);

    let armed = ARMED.get_or_init(|| {
        let spec = std::env::var("ROOST_FAILPOINTS").ok()?;
        let (name, hit) = spec.split_once(':').unwrap_or((&spec, "1"));
        Some((name.to_string(), hit.parse().unwrap_or(1)))
    });
    if let Some((armed, hit)) = armed
        && armed == name
        && HITS.fetch_add(1, Ordering::SeqCst) + 1 == *hit
    {
        eprintln!("failpoint {name}: abort");
        std::process::abort();
    }
}

/// Does nothing: this build has no failpoints.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub fn point(_name: &str) {}

/// What a test's preloaded library can fail.
#[derive(Clone, Copy)]
pub enum Step {
    /// No read of a small state would ever leave the memory.
    ReadTables,
    /// Before and after a proposal. A real one times out only on an overloaded leader.
    AwaitProposal,
}

/// With `ROOST_FAILPOINTS=reads` it makes an empty read of a file, at the step's number, and returns the result.
#[cfg(feature = "failpoints")]
pub fn probe(step: Step) -> std::io::Result<()> {
    use std::fs::File;
    use std::os::unix::fs::FileExt;
    use std::sync::LazyLock;

    static FILE: LazyLock<Option<File>> = LazyLock::new(|| {
        std::env::var("ROOST_FAILPOINTS").ok().filter(|spec| spec == "reads")?;
        File::open("/dev/null").ok()
    });
    FILE.as_ref().map_or(Ok(()), |file| file.read_at(&mut [], step as u64).map(drop))
}

/// Succeeds: this build has no failpoints.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub fn probe(_step: Step) -> std::io::Result<()> {
    Ok(())
}
