// Computes the cell positions of a list or grid, where each month starts a new row below its heading. Lengths are in
// pixels.

/** @import { MonthRun } from './items.js' */
/**
 * `start` and `top` are the index and vertical position of the section's first cell.
 * @typedef {MonthRun & {start: number, top: number}} Section
 */

export class GridLayout {
  /** @type {Section[]} */
  sections = [];
  height = 0;

  /**
   * @param {number} total
   * @param {MonthRun[]} months Cells beyond these months follow without a heading.
   * @param {{columns: number, cellHeight: number, headingHeight: number}} sizes
   */
  constructor(total, months, { columns, cellHeight, headingHeight }) {
    this.columns = columns;
    this.cellHeight = cellHeight;
    const rest = total - months.reduce((sum, { count }) => sum + count, 0);
    let start = 0;
    for (const { month, count } of [...months, { month: null, count: rest }]) {
      if (month) this.height += headingHeight;
      this.sections.push({ month, count, start, top: this.height });
      this.height += Math.ceil(count / columns) * cellHeight;
      start += count;
    }
  }

  /** @param {number} index */
  placeOf(index) {
    const { start, top } = this.sections.findLast((section) => section.start <= index) ?? this.sections[0];
    const line = Math.floor((index - start) / this.columns);
    return { top: top + line * this.cellHeight, column: (index - start) % this.columns };
  }

  /**
   * Returns the index range of the row at `height`, or of the row above if there is none. The end is exclusive.
   * @param {number} height
   */
  lineAt(height) {
    const { start, top, count } = this.sections.findLast((section) => section.top <= height) ?? this.sections[0];
    const lastLine = Math.ceil(count / this.columns) - 1;
    const before = this.columns * Math.max(0, Math.min(lastLine, Math.floor((height - top) / this.cellHeight)));
    return { start: start + before, end: start + Math.min(count, before + this.columns) };
  }

  /**
   * Returns the index of the cell `lines` rows below `index`, or above it if `lines` is negative. The last row of a
   * month may be short, in which case its last cell is used.
   * @param {number} index
   * @param {number} lines
   */
  below(index, lines) {
    const { top, column } = this.placeOf(index);
    let line = this.lineAt(top);
    for (let step = 0; step < Math.abs(lines); step += 1) {
      line = this.lineAt(this.placeOf(lines > 0 ? line.end : line.start - 1).top);
    }
    return Math.min(line.start + column, line.end - 1);
  }
}
