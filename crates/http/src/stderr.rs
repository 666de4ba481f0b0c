//! A writer of log messages that never lets a blocked standard error output stop a host.
//!
//! A thread writes the messages. A caller waits briefly for its own one, because the process can
//! end next. These waits take at most a tenth of each second. The writers of `tracing-appender`
//! would need a guard in `main` instead.

use std::io::{self, Write};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{mem, thread};

const PERIOD: Duration = Duration::from_secs(1);
const WAIT_IN_PERIOD: Duration = Duration::from_millis(100);
const MAX_QUEUED_BYTES: usize = 1 << 20;

#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    /// The numbers of the messages.
    queued: u64,
    written: u64,
    dropped: u64,
    period_end: Option<Instant>,
    wait_left: Duration,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, message: &[u8]) {
        let mut queue = self.queue();
        if queue.bytes.len() > MAX_QUEUED_BYTES {
            return queue.dropped += 1;
        }
        // A name in a message must not begin a further line.
        let line = message.trim_ascii_end().iter().map(|&it| {
            if matches!(it, b'\n' | b'\r') {
                b' '
            } else {
                it
            }
        });
        queue.bytes.extend(line.chain([b'\n']));
        queue.queued += 1;
        self.changed.notify_all();
        let (number, start) = (queue.queued, Instant::now());
        if queue.period_end <= Some(start) {
            (queue.period_end, queue.wait_left) = (Some(start + PERIOD), WAIT_IN_PERIOD);
        }
        let timeout = queue.wait_left;
        if let Ok((mut queue, _)) = self
            .changed
            .wait_timeout_while(queue, timeout, |it| it.written < number)
        {
            queue.wait_left = queue.wait_left.saturating_sub(start.elapsed());
        }
    }

    /// Waits for messages, and writes them.
    fn write_to(&self, output: &mut impl Write) {
        let mut queue = self
            .changed
            .wait_while(self.queue(), |it| it.bytes.is_empty())
            .unwrap_or_else(PoisonError::into_inner);
        let (bytes, dropped, number) = (
            mem::take(&mut queue.bytes),
            mem::take(&mut queue.dropped),
            queue.queued,
        );
        drop(queue);
        drop(output.write_all(&bytes));
        if dropped > 0 {
            drop(writeln!(
                output,
                "{dropped} messages are lost, because the standard error output was blocked"
            ));
        }
        self.queue().written = number;
        self.changed.notify_all();
    }
}

/// Takes one message with each write. The example database uses it too. This is not part of the
/// API.
#[derive(Debug)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        static SHARED: LazyLock<Shared> = LazyLock::new(Shared::default);
        static HAS_THREAD: LazyLock<bool> = LazyLock::new(|| {
            let thread = thread::Builder::new().name("almadia-stderr".to_owned());
            thread
                .spawn(|| {
                    loop {
                        SHARED.write_to(&mut io::stderr());
                    }
                })
                .is_ok()
        });
        if !*HAS_THREAD {
            return io::stderr().write(message);
        }
        SHARED.add(message);
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_output_loses_messages_and_reports_their_number() {
        let (shared, mut output) = (Shared::default(), Vec::new());
        shared.add(b"one\nline\n");
        (0..3000).for_each(|_| shared.add(&[b'x'; 1023]));
        shared.write_to(&mut output);
        assert!(output.starts_with(b"one line\nx"));
        assert!(output.ends_with(
            b"x\n1976 messages are lost, because the standard error output was blocked\n"
        ));
    }
}
