//! A builder for `Problem`. Its texts may quote external errors, so they are reduced to one line of bounded length.

use std::fmt::Display;

use roost_state_machine::pb::monitor::Problem;
use roost_state_machine::state::DEFAULT_DATABASE;

use crate::monitor::finding::HealthState;

const TEXT_CHARS_MAX: usize = 1200;

#[must_use]
pub(super) struct ProblemDraft(Problem);

pub(super) fn unhealthy(kind: &str, subject: impl Display) -> ProblemDraft {
    degraded(kind, subject).state(HealthState::Unhealthy)
}

pub(super) fn degraded(kind: &str, subject: impl Display) -> ProblemDraft {
    let problem = Problem { kind: kind.to_owned(), subject: sanitize(&subject.to_string()), ..Problem::default() };
    ProblemDraft(problem).state(HealthState::Degraded)
}

/// Starts a problem that concerns only the users of one database, and leaves the cluster healthy.
pub(super) fn of_database(kind: &str, subject: impl Display, database: &str) -> ProblemDraft {
    let draft = degraded(kind, subject).state(HealthState::Healthy);
    ProblemDraft(Problem { database: Some(database.to_owned()), ..draft.0 })
}

impl ProblemDraft {
    pub fn state(self, state: HealthState) -> Self {
        ProblemDraft(Problem { state: state.name().to_owned(), ..self.0 })
    }

    pub fn title(self, title: impl Display) -> Self {
        ProblemDraft(Problem { title: sanitize(&title.to_string()), ..self.0 })
    }

    pub fn cause(self, cause: impl Display) -> Self {
        ProblemDraft(Problem { cause: sanitize(&cause.to_string()), ..self.0 })
    }

    pub fn remedy(self, remedy: impl Display) -> Self {
        ProblemDraft(Problem { remedy: sanitize(&remedy.to_string()), ..self.0 })
    }

    /// With `None`, the problem starts when it is first seen.
    pub fn since(self, since_ms: Option<u64>) -> Self {
        ProblemDraft(Problem { since_ms: since_ms.unwrap_or(0), ..self.0 })
    }

    pub fn collection(self, database: &str, collection: &str) -> Self {
        ProblemDraft(Problem { database: Some(database.to_owned()), collection: Some(collection.to_owned()), ..self.0 })
    }

    /// Suggests a `roostctl` command.
    pub fn command(self, subcommand: &str) -> Self {
        self.command_with(subcommand, &[])
    }

    /// Suggests a `roostctl` command with shell-quoted arguments.
    pub fn command_with(mut self, subcommand: &str, args: &[&str]) -> Self {
        let args: String = args.iter().map(|name| format!(" {}", shell_quote(name))).collect();
        self.0.commands.push(format!("roostctl {subcommand}{args}"));
        self
    }

    /// Suggests a `roostctl` command that takes the problem's collection, `args` and, if needed, `--db`.
    pub fn collection_command(self, subcommand: &str, args: &[&str]) -> Self {
        let (Some(database), Some(collection)) = (self.0.database.clone(), self.0.collection.clone()) else {
            return self;
        };
        let db_flag = if database == DEFAULT_DATABASE { &[][..] } else { &["--db", database.as_str()] };
        self.command_with(subcommand, &[&[collection.as_str()], args, db_flag].concat())
    }

    pub fn build(self) -> Problem {
        self.0
    }
}

fn sanitize(text: &str) -> String {
    text.trim().chars().take(TEXT_CHARS_MAX).map(|ch| if ch.is_control() { ' ' } else { ch }).collect()
}

fn shell_quote(name: &str) -> String {
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "_-./:".contains(ch);
    if !name.is_empty() && name.chars().all(is_plain) {
        name.to_owned()
    } else {
        format!("'{}'", sanitize(name).replace('\'', r"'\''"))
    }
}

/// Returns "a", "a and b", or "a, b and c".
pub(super) fn join_list(items: impl IntoIterator<Item = impl Display>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

pub(super) fn with_period(text: &str) -> String {
    format!("{}.", text.trim().trim_end_matches(['.', ';']))
}

/// Capitalizes `clause` and ends it with a period. It must not start with a case-sensitive name.
pub(super) fn sentence(clause: &str) -> String {
    let mut chars = clause.chars();
    with_period(&chars.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(chars).collect::<String>())
}
