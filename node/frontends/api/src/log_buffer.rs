//! Keeps the most recent log lines for the dashboard.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Mutex},
};

use p2p_node_util::lock;

/// Number of lines to keep.
const MAX_LINES: usize = 200;
/// Length at which a line is truncated.
const MAX_LINE_BYTES: usize = 1024;

/// A ring buffer of log lines, shared by its clones.
#[derive(Clone, Default, Debug)]
pub struct LogBuffer(Arc<Mutex<VecDeque<String>>>);

impl LogBuffer {
    /// Returns the lines, oldest first.
    pub fn lines(&self) -> Vec<String> {
        lock(&self.0).iter().cloned().collect()
    }
}

/// Each write is one complete log line.
impl Write for LogBuffer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(&line[..line.len().min(MAX_LINE_BYTES)]);
        let mut lines = lock(&self.0);
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        lines.push_back(text.trim_end().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_and_no_more() -> io::Result<()> {
        let mut recent = LogBuffer::default();
        for number in 0..MAX_LINES + 5 {
            recent.write_all(format!("line {number}\n").as_bytes())?;
        }
        recent.write_all(&[b'x'; 5 * MAX_LINE_BYTES])?;
        let lines = recent.lines();
        assert_eq!((lines.len(), lines[0].as_str()), (MAX_LINES, "line 6"));
        assert_eq!(lines[MAX_LINES - 1].len(), MAX_LINE_BYTES);
        Ok(())
    }
}
