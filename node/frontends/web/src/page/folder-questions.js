// The answers to a synced folder's question, and what the page says about the folder afterwards.
import { actionButton, notify, openDialog } from './dialog.js';
import { h, plural, post } from './node.js';
import { capitalized } from './parts.js';

/** @import { LocalFolder } from './reports.js' */

/**
 * Says how far a command has brought a folder. It may return before the files have arrived.
 * @param {LocalFolder} folder
 */
export function folderOutcome({ name, state, summary, pending, skipped }) {
  if (state === 'stopped') return `${name} is no longer synced on this machine.`;
  if (state !== 'in_step' && state !== 'saving') return `${name} is not up to date yet: ${summary}`;
  const waiting = pending || skipped.length;
  if (waiting) return `${name} is not up to date yet: it is waiting for ${plural(waiting, 'file')}.`;
  return state === 'saving' ? `${name} is still syncing.` : `${name} is up to date.`;
}

/**
 * Returns the buttons that answer a folder's question, the safe one first.
 * @param {LocalFolder} folder
 * @returns {HTMLElement[]}
 */
export function answerButtons({ name, state, summary, confirm }) {
  if (!confirm) return [];
  const answer = async (/** @type {boolean} */ undo) => {
    const lines = await post('sync-confirm', { name, state, undo });
    notify(folderOutcome(lines[0]), lines);
  };
  const question = h('p', {}, `${name}: ${capitalized(summary)}`);
  const ask = () => openDialog(`${confirm}?`, question, confirm, () => answer(false));
  if (state !== 'deletions_wait') return [actionButton(confirm, ask)];
  const restore = actionButton('Restore', () => answer(true), { class: 'primary' });
  return [restore, actionButton(confirm, ask, { class: 'danger' })];
}
