//! The CLI's error type, with an exit code and a code for each kind of error. Both are stable interfaces for scripts.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use roost_state_machine::error::code::UNAVAILABLE;
use roost_state_machine::error::{Cause, UNFINISHED_SUFFIX};
use roost_state_machine::pb::common;
use tonic::{Code, Status};

/// The gRPC metadata key for an error's reason, which is more precise than the status code.
pub const REASON_KEY: &str = "roost-reason";

/// Part of every error text of a node that has found no leader.
const NO_LEADER: &str = "no leader ";

/// Shown below every `--help`.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  the operation failed (also: state hashes differ)
  2  wrong usage
  3  no node could be reached
  4  the cluster has no leader
  5  not confirmed: destructive commands ask on a terminal and need --yes elsewhere
  6  the cluster is not healthy (problems, health, cluster health, doctor)

Data goes to stdout, everything else to stderr. With JSON output, each line of stderr is an object,
and that of an error is {\"error\": {\"code\", \"message\", \"exit_code\"}}.";

#[derive(Debug, thiserror::Error)]
pub enum CtlError {
    #[error("{0}")]
    Failed(String),
    /// A failure whose cause is known.
    #[error("{1}")]
    Rejected(Cause, String),
    #[error("{0}")]
    Usage(String),
    #[error("no node could be reached: {0}")]
    Unreachable(String),
    #[error("the cluster has no leader: {0}")]
    NoLeader(String),
    #[error("not confirmed: {0}")]
    NotConfirmed(String),
    #[error("the cluster is {0}")]
    Unhealthy(String),
    /// A wait has reached its time limit, and the work goes on.
    #[error("{0}")]
    TimedOut(String),
    /// The reader of stdout is gone: there is nothing left to do, and no message to print.
    #[error("stdout was closed")]
    StdoutClosed,
}

impl CtlError {
    pub fn exit_code(&self) -> u8 {
        match self {
            CtlError::StdoutClosed => 0,
            CtlError::Failed(_) | CtlError::Rejected(..) | CtlError::TimedOut(_) => 1,
            CtlError::Usage(_) => 2,
            CtlError::Unreachable(_) => 3,
            CtlError::NoLeader(_) => 4,
            CtlError::NotConfirmed(_) => 5,
            CtlError::Unhealthy(_) => 6,
        }
    }

    /// Returns the `code` of the error's JSON.
    pub fn code(&self) -> &'static str {
        match self {
            CtlError::Failed(_) | CtlError::StdoutClosed => Cause::Other.name(),
            CtlError::Rejected(cause, _) => cause.name(),
            CtlError::Usage(_) => "usage",
            CtlError::Unreachable(_) => "unreachable",
            CtlError::NoLeader(_) => "no_leader",
            CtlError::NotConfirmed(_) => "not_confirmed",
            CtlError::Unhealthy(_) => "unhealthy",
            CtlError::TimedOut(_) => "timed_out",
        }
    }

    pub fn has_cause(&self, wanted: Cause) -> bool {
        matches!(self, CtlError::Rejected(cause, _) if *cause == wanted)
    }

    pub fn not_found(text: String) -> Self {
        CtlError::Rejected(Cause::NotFound, one_line(&text))
    }

    /// Returns a failure with another text and the same cause.
    pub fn reword(self, change: impl FnOnce(String) -> String) -> Self {
        match self {
            CtlError::Rejected(cause, text) => CtlError::Rejected(cause, change(text)),
            other => CtlError::Failed(change(other.to_string())),
        }
    }

    /// Keeps clap's error message and drops the usage text that follows it.
    pub fn from_clap(error: clap::Error) -> Self {
        let text = error.to_string();
        let message = text.split("\n\n").next().unwrap_or_default();
        CtlError::Usage(one_line(message.trim_start_matches("error: ")))
    }

    pub fn is_silent(&self) -> bool {
        matches!(self, CtlError::StdoutClosed)
    }

    /// Returns whether a read that has failed in this way may succeed later.
    pub fn is_transient(&self) -> bool {
        let is_unanswered = self.has_cause(Cause::Unavailable) || self.has_cause(Cause::OutcomeUnknown);
        is_unanswered || matches!(self, CtlError::Unreachable(_) | CtlError::NoLeader(_))
    }

    /// Converts a gRPC error from `node`.
    pub fn from_status(node: &str, status: &Status) -> Self {
        let text = one_line(status.message());
        if is_no_leader(status) {
            return CtlError::NoLeader(format!("{node}: {text}"));
        }
        let message = match status.code() {
            _ if is_transport(status) => {
                format!(
                    "{node}: connection lost ({}); the outcome is unknown, check it before repeating the command",
                    root_cause(status)
                )
            }
            Code::DeadlineExceeded | Code::Cancelled => {
                format!("{node}: no answer in time; the outcome is unknown, check it before repeating the command")
            }
            Code::Unauthenticated if text.contains("secret") => {
                format!("{node}: {text} (set ROOST_CLUSTER_SECRET or --secret-file, or log in with --operator)")
            }
            Code::Unimplemented if is_unknown_method(&text) => {
                format!("{node}: no admin API here (is it a node's internal address?): {text}")
            }
            _ if text.is_empty() => format!("{node}: {}", status.code()),
            _ => format!("{node}: {text}"),
        };
        CtlError::Rejected(cause_of(status), message)
    }

    /// Converts a Milvus status. Many causes share the code `UNAVAILABLE`, so only the reason can blame the leader.
    pub fn from_milvus(node: &str, status: &common::Status, cause: Cause) -> Self {
        let text = format!("{node}: {}", one_line(&status.reason));
        let has_no_leader = status.code == UNAVAILABLE
            && status.reason.contains(NO_LEADER)
            && !status.reason.ends_with(UNFINISHED_SUFFIX);
        if has_no_leader { CtlError::NoLeader(text) } else { CtlError::Rejected(cause, text) }
    }

    pub fn timed_out(node: &str, waited: Duration) -> Self {
        let waited_s = waited.as_secs_f64();
        let text = format!("{node}: no answer within {waited_s:.1} s; the outcome is unknown");
        CtlError::Rejected(Cause::OutcomeUnknown, text)
    }

    /// Returns the error for a local I/O failure of `what`.
    pub fn io(what: impl std::fmt::Display, error: &io::Error) -> Self {
        CtlError::Failed(format!("{what}: {}", one_line(&error.to_string())))
    }
}

fn cause_of(status: &Status) -> Cause {
    match reason(status) {
        _ if is_transport(status) => Cause::OutcomeUnknown,
        Some("busy") => Cause::Unavailable,
        Some("initialized") => Cause::AlreadyExists,
        _ => Cause::read(status.metadata()).unwrap_or_else(|| Cause::of_code(status.code())),
    }
}

/// Tells a port without the method from a handler that refuses a feature, which uses the same gRPC code.
fn is_unknown_method(text: &str) -> bool {
    text.is_empty() || text.ends_with("on this port") || text.starts_with("unknown service")
}

/// Returns whether the server did nothing because it is not the leader, or because there is none.
fn is_no_leader(status: &Status) -> bool {
    // Only the admin service sets a reason. Other services pass on the error text of the ingress or a read barrier.
    let has_no_leader = status.code() == Code::Unavailable && status.message().contains(NO_LEADER);
    has_no_leader || matches!(reason(status), Some("no-leader" | "not-leader"))
}

/// Returns whether the error comes from the connection and not from the server's handler.
pub fn is_transport(status: &Status) -> bool {
    status.source().is_some_and(|source| !source.is::<tonic::TimeoutExpired>())
}

/// Returns whether another attempt may succeed: the leader changed, the connection broke, or an earlier attempt has not
/// ended yet.
pub fn is_transient(status: &Status) -> bool {
    let busy = reason(status) == Some("busy");
    busy || is_transport(status) || status.code() == Code::Unavailable || is_no_leader(status)
}

fn reason(status: &Status) -> Option<&str> {
    status.metadata().get(REASON_KEY)?.to_str().ok()
}

/// Returns the innermost cause of a transport error: the outer ones only contain "transport error".
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    one_line(&innermost.to_string())
}

/// Converts untrusted text to one line of bounded length without control characters, which is safe for a terminal.
pub fn one_line(text: &str) -> String {
    const CHARS_MAX: usize = 500;
    let line: String = text.chars().take(CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
    line.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_has_its_documented_code() {
        let text = String::new;
        let codes = [
            (CtlError::StdoutClosed, 0),
            (CtlError::Failed(text()), 1),
            (CtlError::Usage(text()), 2),
            (CtlError::Unreachable(text()), 3),
            (CtlError::NoLeader(text()), 4),
            (CtlError::NotConfirmed(text()), 5),
            (CtlError::Unhealthy(text()), 6),
        ];
        for (failure, code) in codes {
            assert_eq!(failure.exit_code(), code, "{failure:?}");
            assert!(EXIT_CODES.contains(&format!("\n  {code}  ")));
        }
    }

    #[test]
    fn the_manual_has_every_code() {
        let manual = include_str!("../../docs/reference/commands.md");
        let own = [CtlError::Usage, CtlError::Unreachable, CtlError::NoLeader, CtlError::NotConfirmed];
        let own = own.into_iter().chain([CtlError::Unhealthy, CtlError::TimedOut]).map(|new| new(String::new()).code());
        for code in own.chain(Cause::ALL.map(Cause::name)) {
            assert!(manual.contains(&format!("\n| `{code}` |")), "{code}");
        }
    }

    #[test]
    fn no_leader_is_recognized_by_its_reason_and_not_by_its_code() {
        let mut status = Status::unavailable("election in progress");
        assert_eq!(CtlError::from_status("n", &status).exit_code(), 1);
        status.metadata_mut().insert(REASON_KEY, tonic::metadata::MetadataValue::from_static("no-leader"));
        assert_eq!(CtlError::from_status("n", &status).exit_code(), 4);
        assert!(is_transient(&status));
    }

    #[test]
    fn milvus_errors_are_failures_unless_there_is_no_leader() {
        let convert = |code, reason: &str| {
            let status = common::Status { code, reason: reason.into(), ..common::Status::default() };
            let failure = CtlError::from_milvus("n:1", &status, Cause::Other);
            (failure.exit_code(), failure.to_string())
        };
        assert_eq!(convert(800, "database not\nfound"), (1, "n:1: database not found".to_owned()));
        assert_eq!(convert(2, "no leader answered in time; nothing was done: service unavailable").0, 4);
        assert_eq!(convert(2, "the collection is being restored: service unavailable").0, 1);
    }

    #[test]
    fn a_refused_feature_is_not_blamed_on_the_address() {
        let convert = |text: &str| CtlError::from_status("n:1", &Status::unimplemented(text)).to_string();
        assert_eq!(convert("it needs 3.0: service unimplemented"), "n:1: it needs 3.0: service unimplemented");
        assert!(convert("Roost 1 does not serve /a on this port").contains("no admin API here"));
    }

    #[test]
    fn an_unfinished_attempt_is_waited_for() {
        let mut status = Status::resource_exhausted("too many replacements");
        assert!(!is_transient(&status));
        status.metadata_mut().insert(REASON_KEY, tonic::metadata::MetadataValue::from_static("busy"));
        assert!(is_transient(&status));
    }

    #[test]
    fn foreign_text_cannot_break_lines_or_drive_the_terminal() {
        assert_eq!(one_line("a\nb\u{1b}[31mc\r\n"), "a b [31mc");
        assert_eq!(one_line(&"x".repeat(10_000)).len(), 500);
    }

    #[test]
    fn a_wrong_secret_says_how_to_pass_it() {
        let failure = CtlError::from_status("n:1", &Status::unauthenticated("wrong secret"));
        assert!(failure.to_string().contains("ROOST_CLUSTER_SECRET"), "{failure}");
    }
}
