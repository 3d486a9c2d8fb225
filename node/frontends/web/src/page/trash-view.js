// The Trash view: removed names, dropped versions, and paths that were deleted inside folders, newest first.
import { fold, wordsTest } from './deep-search.js';
import { actionButton } from './dialog.js';
import { eraseButton } from './erase.js';
import { sizeText, typeIcon } from './file-types.js';
import { base, byId, contentUrl, formatSize, formatTime, get, h, plural, post } from './node.js';
import { blankState, longList, note, peerNames, record, redraw, reloader } from './parts.js';
import { readOnly } from './permissions.js';
import { exactReference, exists, itemAt, timelineOf } from './references.js';
import { choiceBox, offerChoice, selectionBar } from './trash-selection.js';
import { restore } from './trash.js';
import { entryAddress } from './versions.js';

/** @import { CatalogueLine, Peer } from './reports.js' */
/** @typedef {{ name: string, kind: string, cid: string, size: number, updated: string, reference: string }} Trashed */
/** @typedef {Trashed & { moved_to?: string }} Removed */
/** @typedef {Removed & { scope: string, until: string, versions: number, waits_for: Peer[] }} RemovedName */
/** @typedef {Removed & { path: string, until: string, folder: CatalogueLine, refusal: string | null }} RemovedPath */

/**
 * The number of folders searched at a time, most recently changed first. Each search compares all versions of a folder.
 */
const FOLDER_STEP = 50;
/** The interval at which partial results are shown while folders are being searched. */
const PROGRESS_MS = 500;
// The most time between the two halves of a move.
const MOVE_MS = 120_000;

const extent = { shown: 100 };
let folderLimit = FOLDER_STEP;
/** @type {(RemovedName | RemovedPath)[]} */
let removed = [];
/**
 * A cache of each folder's deleted paths, keyed by its current version and its number of dropped versions.
 * @type {Map<string, RemovedPath[]>}
 */
let deletedPaths = new Map();

const filter = h('input', { type: 'search', placeholder: 'Search the trash', 'aria-label': 'Search the trash' });
const list = h('div');
const remarks = h('div');
filter.hidden = true;
filter.addEventListener('input', draw);
byId('trash')?.append(h('div', { id: 'removed', class: 'stack' }, filter, selectionBar, list, remarks));

/**
 * @param {Removed} line
 * @param {string} verb What happened to it, unless it was moved.
 */
function departure({ moved_to: place, updated }, verb) {
  const move = place?.includes('/') ? `Moved to ${place.replaceAll('/', ' / ')},` : `Renamed to ${place},`;
  return `${place ? move : verb} ${formatTime(updated)}`;
}

/** @param {RemovedName} line */
function nameRow(line) {
  const onRestore = async () => {
    const taken = line.reference !== line.cid && (await get('entry', { name: line.name })).length;
    await restore(line.reference, line.name, taken
      && `${line.name} already exists. If it replaced this item, it becomes an earlier version of this item.`);
  };
  const fate = Date.parse(line.until) > Date.now() ? ', then deleted by' : '; waiting to be deleted by';
  return record({
    key: line.reference,
    symbol: [choiceBox(line), typeIcon(line)],
    text: [
      h('strong', {}, line.name),
      note(`${departure(line, 'Removed')} · ${formatSize(line.size)} · ${plural(line.versions, 'version')}`),
      note(`Kept until ${formatTime(line.until)}${fate} ${peerNames(line.waits_for)}`),
    ],
    actions: [readOnly ? null : actionButton('Restore', onRestore, { 'aria-label': `Restore ${line.name}` })],
  });
}

/** @param {RemovedName} line A version that `forget`, `rm --now` or a lower `--keep` has dropped. */
function versionRow(line) {
  const caveat = 'This version becomes the current one. Any version that it replaces stays under Versions.';
  const onRestore = () => restore(line.reference, line.name, caveat);
  return record({
    key: line.reference,
    symbol: [choiceBox(line), typeIcon(line)],
    text: [
      h('strong', {}, line.name),
      note(`Version deleted ${formatTime(line.updated)} · ${formatSize(line.size)}`),
      note(`Kept until ${formatTime(line.until)}`),
    ],
    actions: [readOnly ? null : actionButton('Restore', onRestore, { 'aria-label': `Restore ${line.name}` })],
  });
}

/** @param {RemovedPath} line */
function downloadButton({ kind, name, reference }) {
  const download = async () => {
    if (kind === 'file') location.assign(contentUrl(reference, { download: true }));
    else location.assign(base + (await post('zip', { reference, names: [] }))[0].url);
  };
  const attributes = { class: 'quiet', 'aria-label': `Download ${name}` };
  return kind === 'symlink' ? null : actionButton('Download', download, attributes);
}

/** @param {RemovedPath} line */
function pathRow(line) {
  const { folder, name, refusal } = line;
  const above = line.path.split('/').slice(0, -1);
  const place = h('a', { href: entryAddress(folder, above) }, [folder.name, ...above].join(' / '));
  const onRestore = async () => {
    const taken = await exists(`${(await timelineOf(folder)).target}/${line.path}`);
    await restore(line.reference, name, taken && `${name} already exists. It will become an earlier version.`);
  };
  return record({
    key: line.reference,
    symbol: [choiceBox(line), typeIcon(line)],
    text: [
      h('strong', {}, name),
      note(`${departure(line, 'Deleted')} · ${sizeText(line, true)} · from `, place),
      note(Date.parse(line.until) > Date.now() ? `Kept until ${formatTime(line.until)}` : 'Deleted with its version'),
      refusal && !readOnly ? note(`To recover it, download it. ${refusal}`) : null,
    ],
    actions: [
      downloadButton(line),
      refusal ? null : actionButton('Restore', onRestore, { 'aria-label': `Restore ${name}` }),
      eraseButton(`${folder.publisher}/${folder.name}/${line.path}`, name, searchAgain),
    ],
  });
}

/** @param {RemovedName | RemovedPath} line */
function row(line) {
  if ('folder' in line) return pathRow(line);
  return line.scope === 'version' ? versionRow(line) : nameRow(line);
}

function draw() {
  const hasWords = wordsTest(filter.value);
  const matches = removed
    .filter((line) => hasWords(fold('folder' in line ? `${line.folder.name}/${line.path}` : line.name)))
    .sort((a, b) => Date.parse(b.updated) - Date.parse(a.updated));
  filter.hidden = !removed.length;
  list.hidden = !removed.length;
  const rows = longList(matches, row, extent);
  redraw(list, [matches.length ? rows : note('Nothing in the trash has that name.')]);
  offerChoice(matches);
}

/**
 * @param {CatalogueLine} folder
 * @returns {Promise<RemovedPath[]>}
 */
async function deletedIn(folder) {
  const [named] = await get('entry', { name: folder.name, machine: folder.publisher, version: folder.version });
  const lines = named ? await get('ls-removed-inside', { reference: named.target }) : [];
  if (!lines.length) return [];
  const { refusal } = await itemAt(named.target);
  return lines.map((line) => ({ ...line, folder, refusal }));
}

function searchAgain() {
  deletedPaths.clear();
  return reloadTrash();
}

function searchMoreFolders() {
  folderLimit += FOLDER_STEP;
  return reloadTrash();
}

export const reloadTrash = reloader(remarks, async () => {
  const [names, catalogue] = await Promise.all([get('ls-removed', { versions: true }), get('ls')]);
  const folders = catalogue
    .filter(({ kind, version }) => version > 1 && ['directory', 'encrypted'].includes(kind))
    .sort((a, b) => Date.parse(b.updated) - Date.parse(a.updated));
  const known = deletedPaths;
  deletedPaths = new Map();
  const showFound = () => {
    removed = [names, ...deletedPaths.values()].flat();
    draw();
  };
  const progress = removed.length ? undefined : setInterval(showFound, PROGRESS_MS);
  const gaps = [];
  for (const folder of folders.slice(0, folderLimit)) {
    // The cache key counts dropped versions, because `forget` removes deleted paths without creating a new version.
    // The latest change of any folder may be the other half of a recent move.
    const dropped = names.filter(({ name }) => name.startsWith(`${folder.name}@`));
    const isRecent = Date.parse(folders[0].updated) - Date.parse(folder.updated) <= MOVE_MS;
    const key = `${exactReference(folder)} ${dropped.length} ${isRecent ? folders[0].cid : ''}`;
    try {
      deletedPaths.set(key, known.get(key) ?? await deletedIn(folder));
    } catch (error) {
      const { message } = /** @type {Error} */ (error);
      gaps.push(h('p', { class: 'warning' }, `${folder.name} could not be searched: ${message}`));
    }
  }
  clearInterval(progress);
  showFound();
  if (folders.length > folderLimit) gaps.push(actionButton('Look in older folders', searchMoreFolders));
  if (removed.length || gaps.length) return gaps;
  return [blankState('The trash is empty.', 'Files and folders that are deleted on any machine can be restored here.')];
});
