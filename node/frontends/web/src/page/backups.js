// Shows the status of each backup to a target outside the network.
import { byId, formatSize, formatTime, h, update } from './node.js';

/**
 * @typedef {object} Backup
 * @property {string} name
 * @property {string} label
 * @property {string | null} complete_as_of
 * @property {string | null} checked
 * @property {string} state
 * @property {string[]} [left_out]
 * @property {string} [problem]
 * @property {{ bytes: number, total_bytes: number | null }} [progress]
 */

/** @type {Record<string, string | undefined>} */
const TROUBLE = { behind: 'is behind', incomplete: 'is incomplete', failed: 'has failed', damaged: 'is damaged' };

/** @param {Backup} backup */
function describe({ name, label, complete_as_of: time, checked, state, left_out: leftOut = [], problem, progress }) {
  const trouble = TROUBLE[state];
  let date = 'has not completed a run yet';
  if (time) date = `${trouble ? 'was last complete at' : 'is complete as of'} ${formatTime(time)}`;
  const sentences = [`${name} on ${label} ${trouble ? `${trouble}, and ` : ''}${date}.`];
  sentences.push(...leftOut.map((what) => `It excludes ${what}.`));
  if (checked) sentences.push(`Last checked: ${formatTime(checked)}.`);
  if (problem) sentences.push(`Cause: ${problem}.`);
  if (progress?.total_bytes) {
    sentences.push(`In progress: ${formatSize(progress.bytes)} of ${formatSize(progress.total_bytes)}.`);
  }
  return sentences.join(' ');
}

/** @param {{ backups: Backup[] }} status */
export function showBackups({ backups }) {
  update(byId('backups'), backups.map((backup) => h('p', {}, h('strong', {}, 'Backup: '), describe(backup))));
}
