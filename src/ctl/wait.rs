//! Waits for work that the cluster does in the background, and shows its progress on stderr. The work does not depend
//! on the wait: it goes on after the time limit, or when `roostctl` is interrupted.

use std::fmt;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep_until};

use super::connect::parse_timeout;
use super::exit::{CtlError, one_line};
use super::limits::CTL_RETRY_DELAY;
use super::stderr;

/// The interval doubles up to this, so that short work is seen to end at once, and long work costs the cluster little.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

pub const TIMEOUT_DEFAULT: &str = "1h";

/// The options of a command that begins such work.
#[derive(Debug, clap::Args)]
pub struct WaitArgs {
    /// Wait until it is done, and show the progress on stderr
    #[arg(long)]
    wait: bool,
    /// The longest wait; the work goes on after it
    #[arg(long, value_name = "TIME", default_value = TIMEOUT_DEFAULT, value_parser = parse_timeout, requires = "wait")]
    wait_timeout: Duration,
}

impl WaitArgs {
    /// Returns how long to wait, or `None` without `--wait`.
    pub fn limit(&self) -> Option<Duration> {
        self.wait.then_some(self.wait_timeout)
    }
}

/// How far unfinished work has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// One word, such as "building".
    pub state: String,
    pub percent: Option<i64>,
    /// The counts, or what the work waits for. May be empty.
    pub detail: String,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = self.percent.map(|percent| format!(", {percent} %")).unwrap_or_default();
        let separator = if self.detail.is_empty() { "" } else { ", " };
        f.write_str(&one_line(&format!("{}{percent}{separator}{}", self.state, self.detail)))
    }
}

/// The result of one look at the work. Work that has failed is an error.
pub enum Poll<T> {
    Done(T),
    Pending(Progress),
}

/// Calls `poll` until the work is done, and shows each change of its progress. `subject` names it, as in "import 7".
///
/// An election or a lost node does not end the wait, so `poll` must connect anew each time.
pub async fn until<T>(
    subject: &str,
    limit: Duration,
    mut poll: impl AsyncFnMut() -> Result<Poll<T>, CtlError>,
) -> Result<T, CtlError> {
    let deadline = Instant::now() + limit;
    let mut interval = CTL_RETRY_DELAY;
    let mut shown = None;
    loop {
        let progress = match poll().await {
            Ok(Poll::Done(result)) => return Ok(result),
            Ok(Poll::Pending(progress)) => progress,
            Err(error) if error.is_transient() => {
                Progress { state: "unknown".to_owned(), percent: None, detail: error.to_string() }
            }
            Err(error) => return Err(error),
        };
        if Instant::now() >= deadline {
            let limit = humantime::format_duration(limit);
            return Err(CtlError::TimedOut(format!("{subject} has not ended within {limit}, and goes on: {progress}")));
        }
        if shown.as_ref() != Some(&progress) {
            let Progress { state, percent, detail } = &progress;
            let fields = json!({ "subject": subject, "state": state, "percent": percent, "detail": detail });
            stderr::print(&format!("{subject}: {progress}"), &json!({ "progress": fields }));
            shown = Some(progress);
        }
        sleep_until(deadline.min(Instant::now() + interval)).await;
        interval = POLL_INTERVAL_MAX.min(interval * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stderr::capture_notes;

    type Answer = Result<Poll<u8>, CtlError>;

    fn pending(percent: i64) -> Answer {
        Ok(Poll::Pending(Progress { state: "writing".to_owned(), percent: Some(percent), detail: String::new() }))
    }

    fn wait_for(limit: Duration, answers: impl IntoIterator<Item = Answer>) -> (Result<u8, CtlError>, Vec<String>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let mut answers = answers.into_iter();
        capture_notes(|| runtime.block_on(until("import 7", limit, async || answers.next().unwrap())))
    }

    #[test]
    fn each_change_is_shown_once_and_an_election_is_outlasted() {
        let answers = [pending(10), pending(10), Err(CtlError::NoLeader("n:1".into())), Ok(Poll::Done(3))];
        let (result, notes) = wait_for(Duration::from_secs(600), answers);
        assert_eq!(result.unwrap(), 3);
        assert_eq!(notes, ["import 7: writing, 10 %", "import 7: unknown, the cluster has no leader: n:1"]);
    }

    #[test]
    fn the_time_limit_names_the_last_state() {
        let (result, _) = wait_for(Duration::from_millis(5), std::iter::repeat_with(|| pending(40)));
        let Err(CtlError::TimedOut(text)) = result else { panic!("{result:?}") };
        assert_eq!(text, "import 7 has not ended within 5ms, and goes on: writing, 40 %");
    }

    #[test]
    fn failed_work_ends_the_wait() {
        let (result, _) = wait_for(Duration::from_secs(600), [Err(CtlError::Failed("no such file".into()))]);
        assert_eq!(result.unwrap_err().to_string(), "no such file");
    }
}
