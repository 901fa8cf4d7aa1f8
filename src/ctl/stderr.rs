//! Prints notes, warnings, progress and the final error on stderr: as lines for people, or with JSON output as one
//! object a line, so that a script can parse all of stderr.

use std::cell::RefCell;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::exit::{CtlError, one_line};
use super::terminal;

static IS_JSON: AtomicBool = AtomicBool::new(false);

thread_local! {
    static CAPTURED_NOTES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

pub fn use_json() {
    IS_JSON.store(true, Ordering::Relaxed);
}

/// Runs `command` and returns its stderr messages instead of printing them, because a node's stderr is its log.
pub fn capture_notes<T>(command: impl FnOnce() -> T) -> (T, Vec<String>) {
    CAPTURED_NOTES.set(Some(Vec::new()));
    (command(), CAPTURED_NOTES.take().unwrap_or_default())
}

/// Prints one of the two forms of a message. `eprintln!` would panic if stderr is closed.
pub fn print(text: &str, object: &Value) {
    if CAPTURED_NOTES.with_borrow_mut(|slot| slot.as_mut().map(|notes| notes.push(text.to_owned()))).is_some() {
        return;
    }
    let line = if IS_JSON.load(Ordering::Relaxed) { object.to_string() } else { text.to_owned() };
    // A closed stderr has no reader, and the command's work matters more than its messages.
    let _ = writeln!(io::stderr().lock(), "{}", terminal::escape_output(&line));
}

pub fn note(text: &str) {
    print(text, &json!({ "note": text }));
}

pub fn warn(text: &str) {
    let text = one_line(text);
    print(&format!("roostctl: warning: {text}"), &json!({ "warning": text }));
}

pub fn error(error: &CtlError) {
    let fields = json!({ "code": error.code(), "message": error.to_string(), "exit_code": error.exit_code() });
    print(&format!("roostctl: {error}"), &json!({ "error": fields }));
}
