// The search through all levels of folders.
import { get, itemsText } from './node.js';

/** Typing on is quicker than reading more results. */
const MAX_FOUND = 200;
export const TYPING_PAUSE_MS = 150;

/** @typedef {import('./stored.js').Child & {path: string, reference: string}} Found */

/**
 * Returns the matches, and a note if they are incomplete.
 * @param {{text: string, reference?: string}} query
 * @param {AbortSignal} signal
 * @returns {Promise<{lines: Found[], note: string}>}
 */
export async function searchDeep(query, signal) {
  try {
    const all = await get('find', { ...query, limit: MAX_FOUND }, signal);
    const lines = all.filter((line) => !line.skipped);
    const skipped = all.filter((line) => line.skipped).map(({ name }) => name);
    if (skipped.length) return { lines, note: `${itemsText(skipped)} could not be searched` };
    return { lines, note: lines.length >= MAX_FOUND ? 'there may be more' : '' };
  } catch (error) {
    return { lines: [], note: `cannot search in folders: ${/** @type {Error} */ (error).message}` };
  }
}
