// Shows the status of each archive machine, or suggests setting one up.
import { byId, formatDuration, formatSize, formatTime, h, update } from './node.js';

/**
 * @typedef {object} Archive
 * @property {string} label
 * @property {string | null} complete_as_of
 * @property {number} missing_bytes 1 if the size is not known.
 * @property {number | null} seconds_left
 */

/** @param {Archive} archive */
function describe({ label, complete_as_of: time, missing_bytes: missing, seconds_left: seconds }) {
  if (time && missing === 0) return `${label} has everything as of ${formatTime(time)}.`;
  const standing = time
    ? `${label} last had everything at ${formatTime(time)}.`
    : `${label} has not yet been confirmed to have everything.`;
  if (missing === 0) return standing;
  if (missing === 1) return time ? `${standing} It is not yet known whether anything is missing.` : standing;
  if (seconds === null) return `${standing} It is missing about ${formatSize(missing)}.`;
  return `${standing} It is missing ${formatSize(missing)}, which will take about ${formatDuration(seconds)} to copy.`;
}

/** @param {{ archives: Archive[], offers_archive?: boolean }} status */
export function showArchives({ archives, offers_archive: isOffered }) {
  const lines = archives.map((archive) => h('p', {}, h('strong', {}, 'Archive: '), describe(archive)));
  const offer = h('p', { class: 'muted' }, 'No single machine has everything. To store it all on one, start it with ',
    h('code', {}, 'p2p-node daemon --archive'));
  update(byId('archives'), isOffered ? [offer] : lines);
}
