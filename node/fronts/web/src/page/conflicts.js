// Lists what was changed on several machines, with the sides beside each other, and keeps the chosen one.
import { changesOf } from './changes.js';
import { actionButton, notify } from './dialog.js';
import { glimpses } from './glimpse.js';
import { byId, errorText, formatSize, formatTime, get, h, post, publisherName } from './node.js';
import { blankState, longList, note, reloader } from './parts.js';
import { exactReference, exists, itemAt, timelineOf } from './references.js';
import { restorePaths, restoreVersion } from './restore.js';
import { entryAddress, versionAddress } from './versions.js';

/** @import { CatalogueLine, Change, Item, Version } from './reports.js' */
/** @typedef {{ path: string, label?: string, time?: string }} Copy */
/** @typedef {{ name: string, path: string, copies: Copy[] }} FileConflict */
/** @typedef {Copy & { reference: string, item: Item }} FileSide */

/**
 * @typedef {object} Side
 * @property {string} [label] The machine that wrote it.
 * @property {string | null} [time]
 * @property {Item} item
 * @property {string} href
 * @property {HTMLElement} preview
 * @property {(() => Promise<void>) | null} keep
 */

/** Conflicts that are loaded at a time. Each takes about six requests. */
const STEP = 10;

let limit = STEP;
const view = h('div', { class: 'stack' });
byId('conflicts')?.append(view);

/**
 * @param {string} name
 * @param {FileSide[]} sides The first has the file's own path.
 * @param {FileSide} kept
 */
async function keepFile(name, sides, kept) {
  const { target, heads: [before] } = await timelineOf({ name });
  const at = (/** @type {FileSide} */ side) => `${target}/${side.path}`;
  for (const side of sides) {
    if ((await itemAt(at(side))).cid !== side.item.cid) throw new Error(`${side.path} has changed. Compare again.`);
  }
  const [file] = sides;
  // `mv` replaces only a file by a file.
  const replaces = file.item.kind !== 'directory' && kept.item.kind !== 'directory';
  const dropped = sides.filter((side) => side !== kept && !(side === file && replaces));
  const lines = dropped.length ? await post('rm', { references: dropped.map(at) }) : [];
  // The last copy of a deleted file takes its name by itself.
  if (kept !== file && (replaces || await exists(at(kept)))) {
    lines.push(...await post('mv', { sources: [at(kept)], destination: at(file), force: true }));
  }
  const undo = async () => {
    const paths = sides.slice(kept === file ? 1 : 0).map(({ path }) => path);
    notify(`Each side of ${file.path} is back in ${name}.`, await restorePaths(exactReference(before), paths));
  };
  notify(`Kept ${file.path}${kept.label ? ` from ${kept.label}` : ''}.`, lines, undo);
}

/**
 * Returns the machine whose version first had this content, if the history tells.
 * @param {FileSide} file
 */
async function writerOf({ reference, item }) {
  const lines = await get('history', { reference }).catch(() => []);
  const first = lines.filter(({ cid }) => cid === item.cid).at(-1);
  return first && publisherName(first);
}

/**
 * @param {FileConflict} conflict
 * @returns {Promise<Side[]>}
 */
async function fileSides({ name, path, copies }) {
  const { target, heads: [current] } = await timelineOf({ name });
  /** @type {FileSide[]} */
  const sides = await Promise.all([{ path }, ...copies].map(async (copy) => {
    const reference = `${target}/${copy.path}`;
    return { ...copy, reference, item: await itemAt(reference) };
  }));
  const [writer, previews] = await Promise.all([writerOf(sides[0]), glimpses(sides)]);
  // A machine that wrote a copy has only merged the file.
  if (copies.every(({ label }) => label !== writer)) sides[0].label = writer;
  return sides.map((side, index) => ({
    ...side,
    time: side.item.modified ?? side.time,
    href: entryAddress(current, side.path.split('/')),
    preview: previews[index],
    keep: side.item.refusal ? null : () => keepFile(name, sides, side),
  }));
}

/**
 * Lists the files that the folder `own` has, and `other` has not or has otherwise.
 * @param {Version} own
 * @param {Version} other
 */
async function ownFiles(own, other) {
  const changes = await changesOf({ older: other, newer: own, inside: [] });
  const files = changes.filter(({ change }) => change !== 'removed');
  /** @param {Change} line */
  const row = ({ change, path }) => h('li', {},
    h('span', { 'data-change': change }, change === 'changed' ? 'Differs' : 'Only here'), ' ',
    h('a', { href: versionAddress(own, path.split('/')) }, path));
  return files.length ? longList(files, row, { shown: 8 }, 'change-list') : note('The other has all of its files.');
}

/**
 * @param {CatalogueLine} line
 * @returns {Promise<Side[]>}
 */
async function nameSides(line) {
  const timeline = await timelineOf(line);
  const versions = await get('history', { reference: timeline.reference });
  const sides = await Promise.all(timeline.heads.map(async (head) => {
    const reference = exactReference(head);
    const version = versions.find((other) => exactReference(other) === reference);
    // A side that cannot be read must not prevent keeping the other.
    const item = await itemAt(reference).catch(() => version);
    return { reference, version, item: { ...item, size: version.size } };
  }));
  if (sides.length < 2) return [];
  const compare = (/** @type {number} */ index) => ownFiles(sides[index].version, sides[index ? 0 : 1].version);
  const previews = sides.every(({ item }) => item.kind === 'directory')
    ? await Promise.all(sides.map((_, index) => compare(index).catch(errorText)))
    : await glimpses(sides);
  return sides.map(({ version, item }, index) => ({
    label: publisherName(version),
    time: version.time,
    item,
    href: versionAddress(version),
    preview: previews[index],
    keep: timeline.changeable ? () => restoreVersion(version, []) : null,
  }));
}

/**
 * @param {Side} side
 * @param {number} index
 */
function sideColumn({ label, time, item, href, preview, keep }, index) {
  const title = label ? `From ${label}` : 'This file';
  return h('div', { class: 'conflict-side', role: 'group', 'aria-label': title, 'data-key': item.cid },
    h('div', {}, h('strong', {}, title), index ? null : ' (current)',
      note(time ? `${formatTime(time)} · ` : null, formatSize(item.size))),
    h('div', { class: 'glimpse' }, preview),
    h('div', { class: 'record-actions' },
      keep && actionButton('Keep this one', keep), h('a', { href, class: 'button quiet' }, 'Open')));
}

/** @param {FileConflict | CatalogueLine} conflict */
async function conflictCard(conflict) {
  const isFile = 'copies' in conflict;
  const title = isFile ? [conflict.name, ...conflict.path.split('/')].join(' / ') : conflict.name;
  const columns = await (isFile ? fileSides(conflict) : nameSides(conflict))
    .then((sides) => sides.map(sideColumn), errorText);
  return h('article', { class: 'conflict', 'aria-label': title },
    h('h3', {}, title), h('div', { class: 'conflict-sides' }, columns));
}

function showMore() {
  limit += STEP;
  return reloadConflicts();
}

export const reloadConflicts = reloader(view, async () => {
  const [files, catalogue] = await Promise.all([get('conflicts'), get('ls')]);
  const conflicts = [...files, ...catalogue.filter(({ others }) => others?.length)];
  if (!conflicts.length) {
    return [blankState('No conflicts.', 'If two machines change the same file, both sides wait here for your choice.')];
  }
  return [
    note('These were changed on several machines. The side that you do not keep stays in the earlier versions.'),
    ...await Promise.all(conflicts.slice(0, limit).map(conflictCard)),
    conflicts.length > limit ? actionButton(`Show more (${conflicts.length - limit})`, showMore) : null,
  ];
});
