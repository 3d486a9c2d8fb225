// Finds the lines in which two texts differ, by their longest common subsequence.

/**
 * Limits the table's size, to bound time and memory (8 MB). For larger inputs, a line counts as common if it occurs
 * anywhere in the other text.
 */
const MAX_CELLS = 4_000_000;

/**
 * Returns, for each element of `lines`, whether it is missing from the corresponding position in `others`.
 * @param {string[]} lines
 * @param {string[]} others
 * @returns {boolean[]}
 */
export function differingLines(lines, others) {
  if (lines.length * others.length > MAX_CELLS) {
    const known = new Set(others);
    return lines.map((line) => !known.has(line));
  }
  // common[i][j] is the number of lines that lines[i..] and others[j..] share.
  const common = Array.from({ length: lines.length + 1 }, () => new Uint16Array(others.length + 1));
  for (let i = lines.length - 1; i >= 0; i -= 1) {
    for (let j = others.length - 1; j >= 0; j -= 1) {
      common[i][j] = lines[i] === others[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  let j = 0;
  return lines.map((line, i) => {
    while (j < others.length && line !== others[j] && common[i][j + 1] > common[i + 1][j]) j += 1;
    if (line !== others[j]) return true;
    j += 1;
    return false;
  });
}
