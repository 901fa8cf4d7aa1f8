//! Deliberate bugs for mutation testing. `scripts/simulate --fault NAME` uses them to prove that its checks work.
//! Without the `mutations` feature they compile to nothing. `ROOST_MUTATION` selects the bug to inject.

/// Returns whether the named bug is injected into this process.
#[cfg(feature = "mutations")]
pub fn is_active(name: &str) -> bool {
    use std::sync::OnceLock;

    static SELECTED: OnceLock<Option<String>> = OnceLock::new();
    SELECTED.get_or_init(|| std::env::var("ROOST_MUTATION").ok()).as_deref() == Some(name)
}

/// Returns `false`: this build has no mutations.
#[cfg(not(feature = "mutations"))]
#[inline(always)]
pub const fn is_active(_name: &str) -> bool {
    false
}
