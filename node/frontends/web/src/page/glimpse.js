// Small previews of the versions in a conflict, which highlight where they differ.
import { differingLines } from './line-diff.js';
import { contentUrl, h, request } from './node.js';
import { note } from './parts.js';

/** @typedef {{ reference: string, item: import('./reports.js').Item }} Content */

const TEXT_BYTES = 256 * 1024;
/** The number of unchanged lines shown before and after a difference. */
const CONTEXT_LINES = 2;
const MAX_LINES = 300;

/**
 * Returns the first lines of a file, or null if it is not text.
 * @param {Content} content
 */
async function linesOf({ reference, item }) {
  if (item.kind !== 'file') return null;
  if (!item.size) return [];
  const response = await request(contentUrl(reference), { headers: { range: `bytes=0-${TEXT_BYTES - 1}` } });
  if (!response.ok) return null;
  // The range may end inside a character.
  const text = new TextDecoder().decode(await response.arrayBuffer(), { stream: true });
  return text.includes('\0') || text.includes('\ufffd') ? null : text.replace(/\n$/, '').split('\n');
}

/**
 * @param {string[]} lines
 * @param {string[]} others
 */
function excerpt(lines, others) {
  const differs = differingLines(lines, others);
  // If this text only lacks lines, it has none to highlight, so the place of the first difference is always shown.
  const parting = lines.findIndex((line, index) => line !== others[index]);
  const anchor = parting < 0 ? lines.length : parting;
  const isShown = (/** @type {number} */ index) => Math.abs(index - anchor) <= CONTEXT_LINES
    || differs.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).includes(true);
  const parts = lines.flatMap((line, index) => {
    if (isShown(index)) return differs[index] ? h('mark', {}, `${line}\n`) : `${line}\n`;
    return index === 0 || isShown(index - 1) ? '⋯\n' : [];
  });
  return h('pre', { tabindex: 0 }, parts.slice(0, MAX_LINES), parts.length > MAX_LINES ? '⋯ and more' : null);
}

/** @param {Content} content */
function picture({ reference, item }) {
  if (item.kind !== 'file') return note(item.kind === 'directory' ? 'A folder.' : 'A symbolic link.');
  const src = contentUrl(reference, { size: 'small', v: item.cid }).replace('/content/', '/thumbnail/');
  const image = h('img', { src, alt: 'Preview' });
  image.addEventListener('error', () => image.replaceWith(note('No preview. Open it to compare.')));
  return image;
}

/**
 * Returns a preview of each version. The first is compared with the second, and all others with the first.
 * @param {Content[]} sides
 * @returns {Promise<HTMLElement[]>}
 */
export async function glimpses(sides) {
  const texts = await Promise.all(sides.map(linesOf));
  return texts.map((lines, index) => {
    if (!lines) return picture(sides[index]);
    if (!lines.length) return note('This file is empty.');
    const isCut = sides[index].item.size > TEXT_BYTES;
    return h('div', {}, excerpt(lines, texts[index ? 0 : 1] ?? []), isCut ? note('Only the start is compared.') : null);
  });
}
