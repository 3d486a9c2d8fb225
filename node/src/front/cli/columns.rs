//! Prints lists in aligned columns.

use std::collections::VecDeque;

use super::output::{CliFailure, Printer};

/// Number of rows used to size the columns. A wider cell in a later row shifts the rest of its line.
const ROWS_MEASURED: usize = 1000;
/// Maximum width to which a column is padded.
const MAX_WIDTH: usize = 100;

/// Prints aligned columns, buffering the first rows to measure their widths.
pub(super) struct Columns {
    /// `<` or `>` for each column.
    alignments: &'static [char],
    widths: Vec<usize>,
    buffered: VecDeque<Vec<String>>,
    measured: bool,
}

impl Columns {
    /// Creates columns aligned left (`<`) or right (`>`). The last column gets no trailing padding.
    pub(super) fn new(alignments: &'static [char]) -> Self {
        Self { alignments, widths: vec![0; alignments.len()], buffered: VecDeque::new(), measured: false }
    }

    /// Adds a row with one cell per column.
    pub(super) fn row(&mut self, row: Vec<String>, output: &mut Printer) -> Result<(), CliFailure> {
        if self.measured {
            return self.write(&row, output);
        }
        for (width, cell) in self.widths.iter_mut().zip(&row) {
            *width = (*width).max(cell.chars().count().min(MAX_WIDTH));
        }
        self.buffered.push_back(row);
        if self.buffered.len() >= ROWS_MEASURED { self.finish(output) } else { Ok(()) }
    }

    /// Writes the buffered rows.
    pub(super) fn finish(&mut self, output: &mut Printer) -> Result<(), CliFailure> {
        self.measured = true;
        while let Some(row) = self.buffered.pop_front() {
            self.write(&row, output)?;
        }
        Ok(())
    }

    fn write(&self, row: &[String], output: &mut Printer) -> Result<(), CliFailure> {
        output.line(&self.line(row))
    }

    fn line(&self, row: &[String]) -> String {
        let last = row.len().saturating_sub(1);
        let mut line = String::new();
        for (index, ((cell, width), alignment)) in row.iter().zip(&self.widths).zip(self.alignments).enumerate() {
            let pad = width.saturating_sub(cell.chars().count());
            let spaces = " ".repeat(pad);
            if index > 0 {
                line.push_str("  ");
            }
            match alignment {
                '>' => line.extend([spaces.as_str(), cell]),
                _ if index == last => line.push_str(cell),
                _ => line.extend([cell, spaces.as_str()]),
            }
        }
        line
    }
}
