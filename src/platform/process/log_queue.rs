//! Keeps a log that nobody reads from stopping the node. A collector or a mount that hangs does so for all nodes.
//!
//! A thread writes the lines. Their authors wait for it, so that a crash loses no line, but only briefly. After that
//! the lines queue up until the thread has caught up.

use std::io::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

const WAIT_MAX: Duration = Duration::from_millis(20);
/// Further lines are dropped and counted.
const QUEUE_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<QueueState>,
    has_lines: Condvar,
    has_written: Condvar,
}

#[derive(Default)]
struct QueueState {
    pending: Vec<u8>,
    queued_lines: u64,
    written_lines: u64,
    dropped_lines: u64,
    /// Nobody waits for the thread while this is set.
    is_behind: bool,
}

impl LogQueue {
    /// The thread runs until the process ends.
    pub fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::<LogQueue>::default();
        let shared = queue.clone();
        thread::Builder::new().name("log".into()).spawn(move || shared.write_all(output))?;
        Ok(queue)
    }

    pub fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.pending.len() >= QUEUE_BYTES_MAX {
            state.dropped_lines += 1;
            state.is_behind = true;
            return;
        }
        state.pending.extend_from_slice(line);
        state.queued_lines += 1;
        let number = state.queued_lines;
        self.has_lines.notify_one();
        let must_wait = |state: &mut QueueState| !state.is_behind && state.written_lines < number;
        self.has_written.wait_while_for(&mut state, must_wait, WAIT_MAX);
        state.is_behind |= state.written_lines < number;
    }

    fn write_all(&self, mut output: impl Write) {
        loop {
            let (lines, number, dropped) = {
                let mut state = self.state.lock();
                state.is_behind &= !state.pending.is_empty();
                self.has_lines.wait_while(&mut state, |state| state.pending.is_empty());
                (std::mem::take(&mut state.pending), state.queued_lines, std::mem::take(&mut state.dropped_lines))
            };
            if dropped > 0 {
                tracing::error!(lines = dropped, "standard error has taken no log for long, so some lines are lost");
            }
            // There is no place to report an error of the log.
            let _ = output.write_all(&lines);
            self.state.lock().written_lines = number;
            self.has_written.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn an_unread_log_stops_nobody_and_keeps_its_oldest_lines() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        let line = |number: usize| format!("{number:1023}\n");
        let kept = QUEUE_BYTES_MAX / line(0).len();
        for number in 0..3 * kept {
            queue.push(line(number).as_bytes());
        }
        assert!(queue.state.lock().dropped_lines > 0);
        let numbers = BufReader::new(reader).lines().map(|line| line.unwrap().trim().parse::<usize>().unwrap());
        assert!(numbers.take(kept).eq(0..kept));
    }
}
