//! Breaks the latency of a call down into phases. The ingress runs each call in a [`scope`], and code that waits marks
//! its [`CallPhase`] with [`enter`]. Outside a call, such as in leader tasks, this has no effect.

mod context;
mod timeline;

use std::cell::RefCell;
use std::time::Instant;

pub use context::{TRACEPARENT, TraceContext, TraceId};
pub use timeline::{CallPhase, PhaseInterval, Timeline};

tokio::task_local! {
    static TIMELINE: RefCell<Option<Timeline>>;
}

/// Runs `call` with `timeline` as its task-local timeline, which stays accessible while a cancelled call is dropped.
pub fn scope<F: Future>(timeline: Timeline, call: F) -> impl Future<Output = F::Output> {
    TIMELINE.scope(RefCell::new(Some(timeline)), call)
}

/// Removes the timeline from the current call.
pub fn take_timeline() -> Option<Timeline> {
    TIMELINE.try_with(RefCell::take).ok()?
}

/// Runs `f` on the current call's timeline. Returns `None` outside a call.
pub fn with_timeline<T>(f: impl FnOnce(&mut Timeline) -> T) -> Option<T> {
    TIMELINE.try_with(|timeline| timeline.borrow_mut().as_mut().map(f)).ok()?
}

/// Attributes the current call's time to `phase` until the returned guard is dropped.
pub fn enter(phase: CallPhase) -> PhaseGuard {
    PhaseGuard(with_timeline(|timeline| timeline.enter(phase, Instant::now())).map(|()| phase))
}

/// Leaves its phase when dropped.
#[must_use]
pub struct PhaseGuard(Option<CallPhase>);

impl Drop for PhaseGuard {
    fn drop(&mut self) {
        if let Some(phase) = self.0 {
            with_timeline(|timeline| timeline.leave(phase, Instant::now()));
        }
    }
}
