// Searches for files by name in all subfolders.
import { get, itemsText } from './node.js';

/** The maximum number of results. Refining the search is quicker than reading a longer list. */
const MAX_FOUND = 200;
export const TYPING_PAUSE_MS = 150;

/** @typedef {import('./stored.js').Child & {path: string, reference: string}} Found */

/** @type {Record<string, string>} */
const PLAIN_LETTERS = { ß: 'ss', ς: 'σ', ı: 'i', ø: 'o', ł: 'l', đ: 'd' };

/**
 * Removes case and accents from `text`, as the daemon's search does.
 * @param {string} text
 */
export function fold(text) {
  const bare = text.normalize('NFD').replace(/[\u0300-\u036f]/g, '').normalize().toLowerCase();
  return bare.replace(/[ßςıøłđ]/g, (letter) => PLAIN_LETTERS[letter]);
}

/**
 * Returns a predicate that checks whether a name, normalised by `fold`, contains every word of the search.
 * @param {string} search
 * @returns {(folded: string) => boolean}
 */
export function wordsTest(search) {
  const words = fold(search).split(/[\s/]+/);
  return (folded) => words.every((word) => folded.includes(word));
}

/**
 * Returns the matches, and a note if they are incomplete.
 * @param {{text: string, reference?: string}} query
 * @param {AbortSignal} signal
 * @returns {Promise<{lines: Found[], note: string}>}
 */
export async function searchDeep(query, signal) {
  try {
    const all = await get('find', { ...query, limit: MAX_FOUND }, signal);
    const lines = all.filter((line) => !line.skipped && !line.unlisted);
    const skipped = all.filter((line) => line.skipped).map(({ name }) => name);
    if (skipped.length) return { lines, note: `${itemsText(skipped)} could not be searched` };
    return { lines, note: all.length >= MAX_FOUND ? 'there may be more' : '' };
  } catch (error) {
    return { lines: [], note: `cannot search in folders: ${/** @type {Error} */ (error).message}` };
  }
}
