//! Prints lists in aligned columns, optionally fitted to the terminal.

use p2p_node_api::client::EventStream;
use serde::{Serialize, de::DeserializeOwned};
use unicode_width::UnicodeWidthStr as _;

use super::{
    output::{CliFailure, Printer},
    text,
};

/// Number of rows buffered to size the columns. A wider cell in a later row widens its column from there on.
const ROWS_MEASURED: usize = 1000;
/// Maximum width to which a column is padded.
const MAX_WIDTH: usize = 100;
/// Width of a line, unless standard output is a wider terminal.
const LINE_WIDTH: usize = 80;
const GAP: &str = "  ";

/// Prints aligned columns. Widths are in terminal columns, of which a character takes up to two.
pub(super) struct Columns {
    layout: &'static [char],
    line_width: usize,
    widths: Vec<usize>,
    /// `None` once rows are written as they arrive.
    buffered: Option<Vec<Vec<String>>>,
    shortened: bool,
}

impl Columns {
    /// Creates columns aligned left (`<`) or right (`>`). One column may be `~`: aligned left, and shortened so that
    /// the line fits.
    pub(super) fn new(layout: &'static [char]) -> Self {
        let terminal = terminal_size::terminal_size_of(std::io::stdout()).map_or(0, |(width, _)| usize::from(width.0));
        let line_width = terminal.max(LINE_WIDTH);
        Self { layout, line_width, widths: vec![0; layout.len()], buffered: Some(Vec::new()), shortened: false }
    }

    /// Disables buffering, so that each row is written immediately. Used for endless lists.
    pub(super) fn unbuffered(self) -> Self {
        Self { buffered: None, ..self }
    }

    /// Adds a row with at most one cell per column.
    pub(super) fn row(&mut self, row: Vec<String>, output: &mut Printer) -> Result<(), CliFailure> {
        self.measure(&row);
        let Some(buffered) = &mut self.buffered else { return output.line(&self.line(row)) };
        buffered.push(row);
        if buffered.len() >= ROWS_MEASURED { self.finish(output) } else { Ok(()) }
    }

    /// Adds a row for each of the `results`, or in JSON mode prints them instead. Returns their number.
    pub(super) async fn add_results<T: Serialize + DeserializeOwned>(
        &mut self,
        mut results: EventStream<T>,
        row: impl Fn(T) -> Vec<String>,
        output: &mut Printer,
    ) -> Result<usize, CliFailure> {
        let mut count = 0;
        while let Some(result) = results.next(|_| {}).await? {
            count += 1;
            if output.is_json() {
                output.json(&result)?;
            } else {
                self.row(row(result), output)?;
            }
        }
        Ok(count)
    }

    /// Writes the buffered rows.
    pub(super) fn finish(&mut self, output: &mut Printer) -> Result<(), CliFailure> {
        self.buffered.take().into_iter().flatten().try_for_each(|row| output.line(&self.line(row)))
    }

    /// Whether a written cell was shortened.
    pub(super) fn has_shortened(&self) -> bool {
        self.shortened
    }

    fn measure(&mut self, row: &[String]) {
        for (width, cell) in self.widths.iter_mut().zip(row) {
            *width = (*width).max(cell.width().min(MAX_WIDTH));
        }
    }

    fn line(&mut self, row: Vec<String>) -> String {
        let fixed = self.widths.iter().zip(self.layout).filter(|(_, kind)| **kind != '~');
        let available = self.line_width.saturating_sub(fixed.map(|(width, _)| width + GAP.len()).sum());
        let (count, mut cells) = (row.len(), Vec::new());
        for ((mut cell, mut width), kind) in row.into_iter().zip(self.widths.iter().copied()).zip(self.layout) {
            if *kind == '~' {
                self.shortened |= cell.width() > available;
                (cell, width) = (text::shorten(&cell, available), width.min(available));
            }
            let padding = " ".repeat(width.saturating_sub(cell.width()));
            cells.push(match kind {
                '>' => padding + &cell,
                _ if cells.len() + 1 == count => cell,
                _ => cell + &padding,
            });
        }
        cells.join(GAP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_and_long_names_line_up_within_the_line() {
        let mut columns = Columns { line_width: 24, ..Columns::new(&['~', '>', '<']) };
        let rows = [["日本", "1 B", "nas"], ["u\u{308}", "20 B", "laptop"], ["a-long-name.txt", "3 B", "nas"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        rows.iter().for_each(|row| columns.measure(row));
        assert_eq!(
            rows.map(|row| columns.line(row)),
            ["日本         1 B  nas", "u\u{308}           20 B  laptop", "a-lon….txt   3 B  nas"]
        );
    }
}
