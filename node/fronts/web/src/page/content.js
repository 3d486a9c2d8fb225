// The searchable list of all files and folders in the network.
import { showEntry } from './entry.js';
import { newFolder } from './folder.js';
import { byId, formatSize, formatTime, get, h, icon, itemsText, machineName, plural, publisherName } from './node.js';
import { showTrash } from './trash.js';
import { entryAddress, ownerOf } from './versions.js';

const ROW_HEIGHT = 44;
const SPARE_ROWS = 8;
/** Maximum number of results from within folders. Typing on is quicker than reading more. */
const MAX_FOUND = 200;
const TYPING_PAUSE_MS = 150;

let all;
/** The catalogue's lines by name. */
let named;
/** The search within folders: its text, its results, and a note if they are incomplete. */
let search = { text: '', found: [] };
let shown = [];
let selected = -1;
let loadTimer;
let frameRequest;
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
  all = entries.sort((a, b) => (a.updated < b.updated ? 1 : a.updated > b.updated ? -1 : 0));
  named = byName;
  showContent();
}

/** Renders the list, the trash and the open file or folder, once the catalogue is loaded. */
export function showContent() {
  if (!all) return;
  searchFolders();
  applySearch();
  showEntry(all);
  showTrash();
}

/** Reloads the catalogue once for a burst of updates. An update alone does not say which version is current. */
export function scheduleLoad() {
  loadTimer ??= setTimeout(() => {
    loadTimer = undefined;
    load().catch(() => {});
  }, all?.length > 5000 ? 3000 : 300);
}

const fold = (text) => text.toLowerCase().normalize();

/** Returns an entry's searchable text, which is cached. */
const searchText = (entry) => (entry.searchText ??= fold(`${entry.name} ${entry.publisher_label ?? ''} ${entry.cid}`));

/** Turns a line of `find` into a row, unless it is a whole entry, which has its row already. */
function foundRow({ path, reference, name, kind, size, skipped }) {
  const [top, ...inside] = path.split('/');
  const [start, exact] = reference.split('/');
  const namesakes = named.get(top) ?? [];
  const isMeant = (line) => (exact === `${top}@${line.version}` ? [line.publisher, line.publisher_label] : [line.cid]).includes(start);
  const entry = namesakes.find(isMeant) ?? namesakes.find((line) => ownerOf(line).includes(start)) ?? namesakes[0];
  return entry && inside.length && !skipped ? { ...entry, name, kind, size, entry, inside } : [];
}

function searchNote(lines) {
  const skipped = lines.filter((line) => line.skipped).map(({ path }) => path);
  return skipped.length ? `${itemsText(skipped)} could not be searched` : lines.length >= MAX_FOUND && 'there may be more';
}

/** Asks the daemon for matches within folders, in place of any earlier search. */
function searchFolders() {
  const text = byId('search').value.trim();
  search.request?.abort();
  clearTimeout(search.timer);
  if (text !== search.text) search = { text, found: [], note: text && 'searching in folders …' };
  if (!text || byId('content').hidden) return;
  search.request = new AbortController();
  const { signal } = search.request;
  search.timer = setTimeout(async () => {
    const result = await get('find', { text, limit: MAX_FOUND }, signal).then(
      (lines) => ({ found: lines.flatMap(foundRow), note: searchNote(lines) }),
      (error) => ({ note: `cannot search in folders: ${error.message}` }));
    if (signal.aborted) return;
    Object.assign(search, result);
    applySearch();
  }, TYPING_PAUSE_MS);
}

function applySearch() {
  const words = fold(search.text).split(/\s+/).filter(Boolean);
  shown = words.length ? all.filter((entry) => words.every((word) => searchText(entry).includes(word))).concat(search.found) : all;
  selected = Math.min(selected, shown.length - 1);
  byId('empty').hidden = all.length > 0;
  byId('list').hidden = all.length === 0;
  byId('search').hidden = all.length === 0;
  const bytes = shown.reduce((sum, entry) => sum + entry.size, 0);
  const count = words.length ? [plural(shown.length, 'result'), search.note] : [plural(all.length, 'item'), formatSize(bytes)];
  byId('count').textContent = all.length ? count.filter(Boolean).join(', ') : '';
  byId('rows').style.height = `${shown.length * ROW_HEIGHT}px`;
  draw(true);
}

function openRow(index) {
  selected = index;
  location.hash = entryAddress(shown[index].entry ?? shown[index], shown[index].inside);
}

/** Creates an empty row. */
function createRow() {
  const row = h('div', { class: 'row', role: 'option', onclick: () => openRow(row.index) },
    icon('file'), h('span'), h('span', { class: 'size' }), h('span', { class: 'muted time' }), h('span', { class: 'muted publisher' }));
  row.kind = 'file';
  return row;
}

/** Returns the small line below a row's name: where it is, whose it is, and where else it was changed. */
function rowNote(line) {
  const others = line.inside ? [] : (line.others ?? []).map(({ publisher, label }) => machineName(publisher, label));
  const notes = [
    line.inside && `in ${[line.entry.name, ...line.inside.slice(0, -1)].join(' / ')}`,
    line.hasNamesake && `from ${machineName(...ownerOf(line))}`,
    others.length && `also changed on ${others.join(', ')}`,
  ].filter(Boolean);
  return notes.length ? h('small', { class: others.length ? 'warning' : 'muted' }, notes.join(' · ')) : '';
}

function fillRow(row, index) {
  const entry = shown[index];
  row.index = index;
  row.id = `row-${index}`;
  row.setAttribute('aria-posinset', index + 1);
  row.setAttribute('aria-setsize', shown.length);
  row.style.transform = `translateY(${index * ROW_HEIGHT}px)`;
  if (row.kind !== entry.kind) row.firstChild.replaceWith(icon(entry.kind));
  row.kind = entry.kind;
  const texts = [entry.name, formatSize(entry.size), formatTime(entry.updated), publisherName(entry)];
  texts.forEach((text, column) => { row.children[column + 1].textContent = text; });
  row.children[1].append(rowNote(entry));
}

/** Renders only the visible rows and reuses the others, which keeps scrolling smooth. `refill` rewrites every row. */
function draw(refill = false) {
  const [list, rows] = [byId('list'), byId('rows')];
  const first = Math.max(0, Math.floor(list.scrollTop / ROW_HEIGHT) - SPARE_ROWS);
  const last = Math.min(shown.length, Math.ceil((list.scrollTop + list.clientHeight) / ROW_HEIGHT) + SPARE_ROWS);
  const existing = [...rows.children];
  const kept = existing.filter((row) => !refill && row.index >= first && row.index < last);
  const free = existing.filter((row) => !kept.includes(row));
  const next = (index) => {
    const row = free.shift() ?? createRow();
    fillRow(row, index);
    return row;
  };
  // The kept rows are contiguous. Rows stay in order in the DOM, for screen readers.
  const [from, to] = kept.length ? [kept[0].index, kept.at(-1).index + 1] : [last, last];
  for (let index = first; index < from; index += 1) {
    const row = next(index);
    if (kept.length) kept[0].before(row);
    else if (!row.isConnected) rows.append(row);
  }
  for (let index = to; index < last; index += 1) rows.append(next(index));
  for (const row of free) row.remove();
  for (const row of rows.children) row.setAttribute('aria-selected', String(row.index === selected));
  if (selected >= 0) list.setAttribute('aria-activedescendant', `row-${selected}`);
}

byId('list').addEventListener('scroll', () => {
  cancelAnimationFrame(frameRequest);
  frameRequest = requestAnimationFrame(() => draw());
});
new ResizeObserver(() => draw()).observe(byId('list'));
byId('search').addEventListener('input', showContent);
byId('new-folder').addEventListener('click', () => newFolder([], all ?? []));
byId('find').addEventListener('submit', (event) => event.preventDefault());
byId('list').addEventListener('keydown', (event) => {
  const page = Math.floor(byId('list').clientHeight / ROW_HEIGHT);
  const step = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -shown.length, End: shown.length }[event.key];
  if (event.key === 'Enter' && shown[selected]) openRow(selected);
  if (!step) return;
  event.preventDefault();
  selected = Math.max(0, Math.min(shown.length - 1, selected + step));
  const [list, top] = [byId('list'), selected * ROW_HEIGHT];
  if (top < list.scrollTop) list.scrollTop = top;
  if (top + ROW_HEIGHT > list.scrollTop + list.clientHeight) list.scrollTop = top + ROW_HEIGHT - list.clientHeight;
  draw();
});
