//! Builds one problem. Its texts are single lines of limited length, whatever a node or a store has answered.

use std::fmt::Display;

use roost_core::pb::monitor::Problem;
use roost_core::state::DEFAULT_DATABASE;

use crate::monitor::finding::State;

const TEXT_CHARS_MAX: usize = 1200;

#[must_use]
pub(super) struct Draft(Problem);

pub(super) fn unhealthy(kind: &str, subject: impl Display) -> Draft {
    degraded(kind, subject).state(State::Unhealthy)
}

pub(super) fn degraded(kind: &str, subject: impl Display) -> Draft {
    let problem = Problem { kind: kind.to_owned(), subject: line(&subject.to_string()), ..Problem::default() };
    Draft(problem).state(State::Degraded)
}

impl Draft {
    pub fn state(self, state: State) -> Self {
        Draft(Problem { state: state.name().to_owned(), ..self.0 })
    }

    pub fn title(self, title: impl Display) -> Self {
        Draft(Problem { title: line(&title.to_string()), ..self.0 })
    }

    pub fn cause(self, cause: impl Display) -> Self {
        Draft(Problem { cause: line(&cause.to_string()), ..self.0 })
    }

    pub fn remedy(self, remedy: impl Display) -> Self {
        Draft(Problem { remedy: line(&remedy.to_string()), ..self.0 })
    }

    /// Without a time, the problem begins when it is first seen.
    pub fn since(self, since_ms: Option<u64>) -> Self {
        Draft(Problem { since_ms: since_ms.unwrap_or(0), ..self.0 })
    }

    pub fn about(self, database: &str, collection: &str) -> Self {
        Draft(Problem { database: Some(database.to_owned()), collection: Some(collection.to_owned()), ..self.0 })
    }

    /// Adds a line with fixed words.
    pub fn command(self, words: &str) -> Self {
        self.command_with(words, &[])
    }

    /// Adds a line that ends with names.
    pub fn command_with(mut self, words: &str, names: &[&str]) -> Self {
        let names: String = names.iter().map(|name| format!(" {}", quoted(name))).collect();
        self.0.commands.push(format!("roostctl {words}{names}"));
        self
    }

    /// Adds a line that ends with the problem's collection, these names, and its database.
    pub fn command_about(self, words: &str, names: &[&str]) -> Self {
        let (Some(database), Some(collection)) = (self.0.database.clone(), self.0.collection.clone()) else {
            return self;
        };
        let place = if database == DEFAULT_DATABASE { &[][..] } else { &["--db", database.as_str()] };
        self.command_with(words, &[&[collection.as_str()], names, place].concat())
    }

    pub fn finish(self) -> Problem {
        self.0
    }
}

fn line(text: &str) -> String {
    text.trim().chars().take(TEXT_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

/// Returns a name as one word of a shell.
fn quoted(name: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-./:".contains(letter);
    match !name.is_empty() && name.chars().all(is_plain) {
        true => name.to_owned(),
        false => format!("'{}'", line(name).replace('\'', r"'\''")),
    }
}

/// Returns "a", "a and b", or "a, b and c".
pub(super) fn listed(items: impl IntoIterator<Item = impl Display>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

/// Returns a text that ends like a sentence.
pub(super) fn ended(text: &str) -> String {
    format!("{}.", text.trim().trim_end_matches(['.', ';']))
}

/// Returns a clause as a sentence. It must not begin with a name.
pub(super) fn sentence(clause: &str) -> String {
    let mut letters = clause.chars();
    ended(&letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect::<String>())
}

/// Names a collection as its users do.
pub(super) fn full_name(database: &str, collection: &str) -> String {
    if database == DEFAULT_DATABASE { collection.to_owned() } else { format!("{database}.{collection}") }
}
