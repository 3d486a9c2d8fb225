// The searchable list of all files and folders in the network.
import { addButton, addPhotosButton, setUploadTarget } from './add-menu.js';
import { TYPING_PAUSE_MS, fold, searchDeep, wordsTest } from './deep-search.js';
import { actionButton } from './dialog.js';
import { newFolder } from './edits.js';
import { showEntry } from './entry.js';
import { downloadAction, downloadZip, editActions, pinAction, shareAction } from './file-actions.js';
import { photosAction } from './hide-photos.js';
import { Items, PAGE_ITEMS } from './items.js';
import { Listing } from './listing.js';
import { byId, formatSize, get, machineName, plural, publisherName } from './node.js';
import { blankState } from './parts.js';
import { readOnly, seesAll, session } from './permissions.js';
import { placeAt } from './places.js';
import { currentRoute } from './route.js';
import { browse, refusalOf } from './stored.js';
import { syncState } from './sync-state.js';
import { countConflicts } from './tabs.js';
import { removeEntry } from './trash.js';
import { entryAddress, findEntry, ownerOf } from './versions.js';
import { reloadOtherViews } from './views.js';

const NAMES = new Intl.Collator(undefined, { numeric: true });
const COMPARISONS = {
  name: (a, b) => NAMES.compare(a.name, b.name),
  date: (a, b) => (a.updated > b.updated) - (a.updated < b.updated),
  size: (a, b) => a.size - b.size,
};

/** Why this login makes and removes no stored folder, if so. */
const topRefusal = readOnly ?? (seesAll ? undefined : 'Open a folder to add files to it.');

const place = placeAt('#content', { sort: 'date', descending: true });
const listing = new Listing({
  place,
  searchLabel: 'Search all folders',
  onChange: showContent,
  selectionActions: (items) => [
    actionButton('Download ZIP', async () => downloadZip(null, (await entriesOf(items)).map(({ source }) => source))),
    // In an open network, a name may belong to another machine.
    document.body.dataset.network === 'private' && !topRefusal
      && actionButton('Remove', () => removeNames(items), { class: 'removal', 'aria-keyshortcuts': 'Delete' }),
  ],
  menuActions,
  stateOf: ({ name }) => syncState(name),
});

let all;
/** The catalogue's lines by name. */
let named;
/** The search within folders: its text, its results, and a note if they are incomplete. */
let search = { text: '', found: [] };
let wasVisible = false;
let loadTimer;
let loads = 0;

/** Groups the catalogue's lines by name, and notes on them what tells namesakes apart. */
async function groupByName(entries) {
  const groups = new Map();
  for (const entry of entries) {
    if (!groups.has(entry.name)) groups.set(entry.name, []);
    groups.get(entry.name).push(entry);
  }
  for (const entry of entries) {
    const { name, publisher, version, cid } = entry;
    entry.hasNamesake = groups.get(name).length > 1;
    // A machine that edits the namesake of another is the publisher of both.
    if (version > 1 && groups.get(name).some((other) => other !== entry && other.publisher === publisher)) {
      entry.owner = (await get('entry', { name, machine: publisher, version, cid }))[0]?.owner;
    }
  }
  return groups;
}

/** Loads the whole catalogue. Called again whenever the page may have missed an update. */
export async function load() {
  loads += 1;
  const generation = loads;
  const entries = await get('ls');
  const byName = await groupByName(entries);
  // A later request supersedes this one.
  if (generation !== loads) return;
  all = entries.sort((a, b) => COMPARISONS.date(b, a));
  named = byName;
  showContent();
  reloadOtherViews();
  countConflicts(entries);
}

/** Renders the list and the open file or folder, once the catalogue is loaded. */
export function showContent() {
  if (!all) return;
  searchFolders();
  showEntry(all);
  const isVisible = !byId('content').hidden;
  if (isVisible) {
    setUploadTarget({ into: null, refusal: topRefusal });
    applySearch();
    if (!wasVisible) listing.list.resume();
  } else if (currentRoute().view !== 'content') {
    setUploadTarget({ refusal: 'Open Files to add files.' });
  }
  wasVisible = isVisible;
}

/** Reloads the catalogue once for a burst of updates. An update alone does not say which version is current. */
export function scheduleLoad() {
  loadTimer ??= setTimeout(() => {
    loadTimer = undefined;
    load().catch(() => {});
  }, all?.length > 5000 ? 3000 : 300);
}

/** Returns an entry's searchable text, which is cached. */
const searchText = (entry) => (entry.searchText ??= fold(`${entry.name} ${entry.publisher_label ?? ''}`));

/** Turns a line of `find` into a row, unless it is a whole entry, which has its row already. */
function foundRow({ path, reference, name, kind, size }) {
  const [top, ...inside] = path.split('/');
  const [start, exact] = reference.split('/');
  const namesakes = named.get(top) ?? [];
  const isMeant = (line) => (exact === `${top}@${line.version}` ? [line.publisher, line.publisher_label] : [line.cid]).includes(start);
  const entry = namesakes.find(isMeant) ?? namesakes.find((line) => ownerOf(line).includes(start)) ?? namesakes[0];
  return entry && inside.length ? { ...entry, name, kind, size, entry, inside } : [];
}

/** Asks the daemon for matches within folders, in place of any earlier search. */
function searchFolders() {
  const text = place.search;
  search.request?.abort();
  clearTimeout(search.timer);
  if (text !== search.text) search = { text, found: [], note: text && 'searching in folders …' };
  if (!text || byId('content').hidden) return;
  search.request = new AbortController();
  const { signal } = search.request;
  search.timer = setTimeout(async () => {
    const { lines, note } = await searchDeep({ text }, signal);
    if (signal.aborted) return;
    Object.assign(search, { found: lines.flatMap(foundRow), note });
    applySearch();
  }, TYPING_PAUSE_MS);
}

function applySearch() {
  const hasWords = wordsTest(search.text);
  const shown = search.text ? all.filter((entry) => entry.cid === search.text || hasWords(searchText(entry))) : [...all];
  const compare = COMPARISONS[place.sort];
  const sign = place.descending ? -1 : 1;
  shown.sort((a, b) => (b.kind === 'directory') - (a.kind === 'directory') || sign * compare(a, b));
  const slice = (offset, limit) => shown.slice(offset, offset + limit).map(itemOf);
  const pages = Math.floor(Math.max(0, listing.list.range.end) / PAGE_ITEMS) + 1;
  const items = new Items(shown.length, slice, slice(0, pages * PAGE_ITEMS));
  items.deeper = search.found.map(itemOf);
  byId('empty').hidden = all.length > 0;
  byId('list').hidden = false;
  const bytes = shown.reduce((sum, entry) => sum + entry.size, 0);
  const count = search.text
    ? [plural(items.total, 'result'), search.note]
    : [plural(all.length, 'item'), formatSize(bytes)];
  listing.show(items, count.filter(Boolean).join(', '), [`No results for “${search.text}”.`]);
  byId('list').hidden = all.length === 0;
}

/** Returns the small line below a row's name: where it is, whose it is, and where else it was changed. */
function rowNote(line) {
  const others = line.inside ? [] : (line.others ?? []).map(({ publisher, label }) => machineName(publisher, label));
  const notes = [
    line.inside && `in ${[line.entry.name, ...line.inside.slice(0, -1)].join(' / ')}`,
    line.hasNamesake && `from ${machineName(...ownerOf(line))}`,
    others.length && `also changed on ${others.join(', ')}`,
  ].filter(Boolean);
  return notes.join(' · ');
}

/**
 * @param {object} line Of the catalogue, or a result of the search.
 * @returns {import('./items.js').Item}
 */
function itemOf(line) {
  const { name, kind, cid, size, inside } = line;
  const href = entryAddress(line.entry ?? line, inside);
  const item = { key: line.hasNamesake || inside ? href : name, name, kind, cid, size, href, note: rowNote(line) };
  if (inside) return { ...item, isDeeper: true };
  return { ...item, date: line.updated, machine: publisherName(line), hasConflict: Boolean(line.others) };
}

/** @param {import('./items.js').Item} item */
async function entryOf({ name, href }) {
  const entry = await findEntry({ path: [name], query: href.split('?')[1] }, named.get(name) ?? []);
  if (!entry) throw new Error(`${name} has been removed.`);
  return entry;
}

/** @param {import('./items.js').Item[]} items */
async function entriesOf(items) {
  const entries = [];
  for (const item of items) entries.push(await entryOf(item));
  return entries;
}

/** @param {import('./items.js').Item[]} items */
async function removeNames(items) {
  await removeEntry(...await entriesOf(items));
  listing.selection.clear();
}

/** @param {import('./items.js').Item} row */
async function menuActions(row) {
  const entry = await entryOf(row);
  // What cannot be read can still be removed.
  const item = await browse(entry.source, { limit: 0 }).catch(() => entry);
  const stored = { entry, inside: [], item, refusal: refusalOf(entry, item.refusal) };
  const edits = editActions([stored], () => listing.selection.clear());
  return [downloadAction(stored), shareAction(stored), pinAction(stored), await photosAction(stored), ...edits];
}

listing.search.id = 'search';
listing.count.id = 'count';
byId('list').append(listing.element);
if (topRefusal) {
  const names = session.login.only.join(', ') || 'Files';
  byId('empty').replaceChildren(blankState('Nothing is here yet.', `${names} will appear here once added.`));
  byId('top-actions').append(addPhotosButton());
} else {
  byId('top-actions').append(addButton({ newFolder: () => newFolder(null) }));
}
