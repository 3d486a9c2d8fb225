// The Conflicts view: shows the conflicting versions of each item side by side, and lets the user keep one or all.
import { changesOf } from './changes.js';
import { actionButton, notify } from './dialog.js';
import { glimpses } from './glimpse.js';
import { byId, errorText, formatSize, formatTime, get, h, post, publisherName } from './node.js';
import { blankState, longList, note, reloader } from './parts.js';
import { seesAll } from './permissions.js';
import { exactReference, exists, itemAt, timelineOf } from './references.js';
import { restorePaths, restoreVersion } from './restore.js';
import { entryAddress, versionAddress } from './versions.js';

/** @import { CatalogueLine, Change, Item, Version, VersionId } from './reports.js' */
/** @typedef {{ path: string, label?: string, time?: string }} Copy */
/** @typedef {{ name: string, path: string, label?: string, copies: Copy[] }} FileConflict */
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

/** @typedef {{ sides: Side[], keepAll?: () => Promise<void> }} Choice */

/** The number of conflicts that are loaded at a time. Each takes about five requests. */
const STEP = 10;

let limit = STEP;
const view = h('div', { class: 'stack' });
byId('conflicts')?.append(view);

/**
 * Resolves a conflict. The daemon refuses if the conflict now has a version that is not among the displayed `sides`.
 * @param {FileSide[]} sides
 * @param {{ reference: string, keep?: string, keep_both?: boolean }} choice
 */
function resolve(sides, choice) {
  return post('resolve-conflict', { ...choice, seen: sides.map(({ item }) => item.cid) });
}

/**
 * @param {string} name
 * @param {FileSide[]} sides The first is the file at its original path, and the others are its conflict copies.
 * @param {FileSide} kept
 * @param {string} [writer]
 */
async function keepFile(name, sides, kept, writer) {
  const lines = await resolve(sides, { reference: kept.reference, keep: kept.label });
  const [file] = sides;
  const undo = async () => {
    const paths = sides.slice(kept === file ? 1 : 0).map(({ path }) => path);
    notify(`Restored all versions of ${file.path} in ${name}.`, await restorePaths(lines[0].before, paths));
  };
  notify(`Kept ${file.path} from ${writer}.`, lines, undo);
}

/**
 * Returns an unused name for a conflicting version: `notes (desk).txt` for `notes.txt`, with a number added if needed.
 * @param {string} reference
 * @param {{ label?: string, hasExtension: boolean }} side
 */
async function besideName(reference, { label = 'other', hasExtension }) {
  const dot = hasExtension ? reference.search(/[^/]\.[^./]+$/) : -1;
  const end = dot < 0 ? reference.length : dot + 1;
  // Replaces characters that some operating systems do not allow in file names.
  const machine = label.replace(/[<>:"/\\|?*]/g, '_');
  for (let number = 1; ; number += 1) {
    const free = `${reference.slice(0, end)} (${machine}${number > 1 ? ` ${number}` : ''})${reference.slice(end)}`;
    if (!await exists(free)) return free;
  }
}

/**
 * Resolves a conflict by turning each conflict copy into an ordinary file.
 * @param {FileSide[]} sides The first is the file at its original path, and the others are its conflict copies.
 */
async function keepAllFiles(sides) {
  const lines = await resolve(sides, { reference: sides[1].reference, keep_both: true });
  const places = lines[0].beside.map((/** @type {string} */ path) => path.split('/').at(-1));
  notify(`Kept ${sides[0].path}, along with ${places.join(' and ')}.`, lines);
}

/**
 * Resolves a conflict by storing each other version under a new name, and then keeping the current version.
 * @param {{ reference: string, version: Version, item: Item }[]} sides
 */
async function keepAllVersions([current, ...others]) {
  const lines = [];
  for (const { reference, version, item } of others) {
    const name = await besideName(version.name, { label: publisherName(version), hasExtension: item.kind === 'file' });
    lines.push(...await post('copy-version', { reference, name }));
  }
  const places = lines.map(({ name }) => name).join(' and ');
  lines.push(...await post('restore', { reference: current.reference }));
  notify(`Kept ${current.version.name}, along with ${places}.`, lines);
}

/**
 * Returns the machine that first saved the content that a path has. The machine that merged or restored it is the
 * writer of the version, and may be the writer of the other side too.
 * @param {string} reference
 */
async function firstWriter(reference) {
  const [{ cid }, lines] = await Promise.all([itemAt(reference), get('history', { reference })]);
  const first = lines.findLast((/** @type {Version} */ line) => line.cid === cid && !line.removed);
  return first && (first.device ?? publisherName(first));
}

/**
 * @param {FileConflict} conflict
 * @returns {Promise<Choice>}
 */
async function fileSides({ name, path, label: selector, copies }) {
  // The page selects a side by its path, so it needs only the machine.
  const label = copies.find((copy) => `${copy.label} (current)` === selector)?.label ?? selector;
  const { reference: timeline, target, heads: [current] } = await timelineOf({ name });
  // A `target` other than the plain name is tied to one version, so the timeline's reference is used instead.
  const root = target === name ? name : timeline;
  /** @type {FileSide[]} */
  const sides = await Promise.all([{ path, label }, ...copies].map(async (copy) => {
    const reference = `${root}/${copy.path}`;
    return { ...copy, reference, item: await itemAt(reference) };
  }));
  const previews = await glimpses(sides);
  const isAmbiguous = copies.some((copy) => copy.label === label);
  const writer = isAmbiguous && await firstWriter(sides[0].reference).catch(() => null);
  const shown = sides.map((side, index) => ({
    ...side,
    label: (!index && writer) || side.label,
    time: side.item.modified ?? side.time,
    href: entryAddress(current, side.path.split('/')),
    preview: previews[index],
    keep: side.item.refusal || !side.label ? null : () => keepFile(name, sides, side, (!index && writer) || side.label),
  }));
  return { sides: shown, keepAll: () => keepAllFiles(sides) };
}

/**
 * Lists the files of the version `own` that are missing from, or different in, the version `other`.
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
  return files.length ? longList(files, row, { shown: 8 }, 'change-list') : note('No files are unique to this one.');
}

/**
 * Returns the machine that wrote what distinguishes the version `own` from `other`.
 * @param {Version} own
 * @param {Version} other
 */
async function writerOf(own, other) {
  if (own.publisher !== other.publisher) return publisherName(own);
  const changes = await changesOf({ older: other, newer: own, inside: [] }).catch(() => []);
  const file = changes.find(({ change }) => change === 'changed') ?? changes.find(({ change }) => change === 'added');
  const writer = file && await firstWriter(exactReference(own, [file.path])).catch(() => null);
  return writer || publisherName(own);
}

/**
 * @param {CatalogueLine} line
 * @returns {Promise<Choice>}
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
  if (sides.length < 2) return { sides: [] };
  const compare = (/** @type {number} */ index) => ownFiles(sides[index].version, sides[index ? 0 : 1].version);
  const previews = sides.every(({ item }) => item.kind === 'directory')
    ? await Promise.all(sides.map((_, index) => compare(index).catch(errorText)))
    : await glimpses(sides);
  const writers = await Promise.all(sides.map(({ version }, index) => writerOf(version, sides[index ? 0 : 1].version)));
  const shown = sides.map(({ version, item }, index) => ({
    label: writers[index],
    time: version.time,
    item,
    href: versionAddress(version),
    preview: previews[index],
    keep: timeline.changeable ? () => restoreVersion(version, []) : null,
  }));
  // A limited login cannot keep all versions, because it would have no access to the new names.
  return { sides: shown, keepAll: seesAll ? () => keepAllVersions(sides) : undefined };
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

/** @param {Choice} choice */
function cardContent({ sides, keepAll }) {
  const button = keepAll && sides[0].keep ? actionButton(sides.length > 2 ? 'Keep all' : 'Keep both', keepAll) : null;
  return [h('div', { class: 'conflict-sides' }, sides.map(sideColumn)), h('div', { class: 'record-actions' }, button)];
}

/** @param {FileConflict | CatalogueLine} conflict */
async function conflictCard(conflict) {
  const isFile = 'copies' in conflict;
  const title = isFile ? [conflict.name, ...conflict.path.split('/')].join(' / ') : conflict.name;
  const content = await (isFile ? fileSides(conflict) : nameSides(conflict))
    .then(cardContent, (error) => h('div', { class: 'conflict-sides' }, errorText(error)));
  return h('article', { class: 'conflict', 'aria-label': title }, h('h3', {}, title), content);
}

function showMore() {
  limit += STEP;
  return reloadConflicts();
}

export const reloadConflicts = reloader(view, async () => {
  const [files, catalogue] = await Promise.all([get('conflicts'), get('ls')]);
  const conflicts = [...files, ...catalogue.filter(({ others }) => others?.length)];
  if (!conflicts.length) {
    return [blankState('No conflicts.', 'If two machines change the same file, you choose a version to keep here.')];
  }
  return [
    note('These items were changed on several machines. The version that you do not keep stays under Versions.'),
    ...await Promise.all(conflicts.slice(0, limit).map(conflictCard)),
    conflicts.length > limit ? actionButton(`Show more (${conflicts.length - limit})`, showMore) : null,
  ];
});
