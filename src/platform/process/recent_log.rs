//! Keeps the most recent log lines in memory, for `roostctl debug bundle`.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::log_queue::LogQueue;

const LINES_MAX: usize = 2000;
/// Longer lines are truncated.
const LINE_BYTES_MAX: usize = 2048;

static RECENT: Mutex<Ring> = Mutex::new(Ring(VecDeque::new()));

/// Once it is set, the lines go to stderr through it.
pub(super) static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

struct Ring(VecDeque<Vec<u8>>);

impl Ring {
    fn push(&mut self, line: &[u8]) {
        // A full ring reuses its buffers.
        let oldest = if self.0.len() == LINES_MAX { self.0.pop_front() } else { None };
        let mut buffer = oldest.unwrap_or_default();
        buffer.clear();
        buffer.extend_from_slice(line.get(..LINE_BYTES_MAX).unwrap_or(line));
        self.0.push_back(buffer);
    }
}

/// Writes to stderr, and keeps a copy. The subscriber writes each line with one call.
pub(super) struct TeeWriter;

impl Write for TeeWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        RECENT.lock().push(line);
        match QUEUE.get() {
            Some(queue) => queue.push(line),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the buffered lines, oldest first.
pub fn lines() -> Vec<String> {
    let lines = RECENT.lock().0.clone();
    lines.iter().map(|line| strip_colors(String::from_utf8_lossy(line).trim_end())).collect()
}

fn strip_colors(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    std::iter::once(first).chain(parts.map(|part| part.split_once('m').map_or("", |(_, text)| text))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_lines_and_their_beginnings_are_kept() {
        let mut ring = Ring(VecDeque::new());
        for number in 0..LINES_MAX {
            ring.push(number.to_string().as_bytes());
        }
        ring.push(&[b'x'; 2 * LINE_BYTES_MAX]);
        assert_eq!((ring.0.len(), ring.0[0].as_slice()), (LINES_MAX, b"1".as_slice()));
        assert_eq!(ring.0[LINES_MAX - 1].len(), LINE_BYTES_MAX);
    }

    #[test]
    fn colours_are_removed() {
        assert_eq!(strip_colors("at \x1b[32m INFO\x1b[0m member\x1b["), "at  INFO member");
    }
}
