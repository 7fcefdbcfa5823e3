//! Writing of log lines on a separate thread, so that a log on a hung disk cannot stop the node.
//!
//! A caller waits for its line to be written, so that a crash loses none. It stops waiting once the output is blocked.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// Time after which a write counts as blocked.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of lines that wait for a blocked output. Further ones are dropped and counted.
const LINES_MAX: usize = 4_096;

struct Request {
    line: Vec<u8>,
    /// Dropped once the line is written.
    _done: SyncSender<()>,
}

#[derive(Default)]
struct State {
    is_blocked: AtomicBool,
    dropped: AtomicU64,
}

pub(super) struct LogWriter {
    requests: SyncSender<Request>,
    state: Arc<State>,
}

impl LogWriter {
    /// Starts the thread that writes to `output`.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<LogWriter> {
        let (requests, receiver) = sync_channel(LINES_MAX);
        let state = Arc::<State>::default();

        let shared = state.clone();
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || run(&receiver, &shared, output))?;
        Ok(LogWriter { requests, state })
    }

    /// Writes `line`, or queues it if the output is blocked.
    pub(super) fn write(&self, line: Vec<u8>) {
        let (done, finished) = sync_channel(0);
        if self
            .requests
            .try_send(Request { line, _done: done })
            .is_err()
        {
            self.state.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }

        if !self.state.is_blocked.load(Ordering::Relaxed)
            && finished.recv_timeout(WRITE_TIMEOUT) == Err(RecvTimeoutError::Timeout)
        {
            self.state.is_blocked.store(true, Ordering::Relaxed);
        }
    }
}

fn run(requests: &Receiver<Request>, state: &State, mut output: impl Write) {
    for request in requests {
        // A log on a full disk has nowhere to report that.
        let _ = output.write_all(&request.line);
        state.is_blocked.store(false, Ordering::Relaxed);
        drop(request);

        // This thread cannot wait for its own line, so another one logs the count.
        let dropped = state.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            let report =
                move || tracing::warn!(dropped, "dropped log lines while the output was blocked");
            let _ = std::thread::Builder::new().spawn(report);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn blocked_output_delays_one_line_and_keeps_the_queued_ones() {
        let (mut reader, output) = io::pipe().unwrap();
        let writer = LogWriter::start(output).unwrap();

        // The first line exceeds the capacity of a pipe. Waiting for each of the others would take half an hour.
        let large = vec![b'x'; 4 << 20];
        writer.write(large.clone());
        for _ in 0..LINES_MAX + 10 {
            writer.write(b"line\n".to_vec());
        }
        assert!(writer.state.dropped.load(Ordering::Relaxed) >= 10);

        drop(writer);
        let mut written = Vec::new();
        reader.read_to_end(&mut written).unwrap();
        assert!(written.len() >= large.len() + 5 * (LINES_MAX - 1));
    }
}
