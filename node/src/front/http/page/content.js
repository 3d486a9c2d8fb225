// The searchable list of all files and folders in the network.
import { entryAddress, showEntry } from './entry.js';
import { byId, formatSize, formatTime, get, h, icon, machineName, plural } from './node.js';

const ROW_HEIGHT = 44;
const SPARE_ROWS = 8;

let all;
let shown = [];
let selected = -1;
let loadTimer;
let frameRequest;
let loads = 0;

/** Loads the whole catalogue. Called again whenever the page may have missed an update. */
export async function load() {
  loads += 1;
  const generation = loads;
  const entries = await get('ls');
  // A later request supersedes this one.
  if (generation !== loads) return;
  all = entries.sort((a, b) => (a.updated < b.updated ? 1 : a.updated > b.updated ? -1 : 0));
  showContent();
}

/** Renders the list and the open file or folder, once the catalogue is loaded. */
export function showContent() {
  if (!all) return;
  applySearch();
  showEntry(all);
}

/** Reloads the catalogue once after a burst of updates. */
export function scheduleLoad() {
  clearTimeout(loadTimer);
  loadTimer = setTimeout(() => load().catch(() => {}), all?.length > 5000 ? 3000 : 300);
}

/** Returns an entry's searchable text, which is cached. */
const searchText = (entry) => (entry.searchText ??= `${entry.name} ${entry.publisher_label ?? ''} ${entry.cid}`.toLowerCase());

function applySearch() {
  const words = byId('search').value.toLowerCase().split(/\s+/).filter(Boolean);
  shown = words.length ? all.filter((entry) => words.every((word) => searchText(entry).includes(word))) : all;
  selected = Math.min(selected, shown.length - 1);
  byId('empty').hidden = all.length > 0;
  byId('list').hidden = all.length === 0;
  byId('search').hidden = all.length === 0;
  const bytes = shown.reduce((sum, entry) => sum + entry.size, 0);
  byId('count').textContent = all.length ? `${words.length ? `${shown.length} of ` : ''}${plural(all.length, 'item')}, ${formatSize(bytes)}` : '';
  byId('rows').style.height = `${shown.length * ROW_HEIGHT}px`;
  draw(true);
}

function openRow(index) {
  selected = index;
  location.hash = entryAddress(shown[index], all);
}

/** Creates an empty row. */
function createRow() {
  const row = h('div', { class: 'row', role: 'option', onclick: () => openRow(row.index) },
    icon('file'), h('span'), h('span', { class: 'size' }), h('span', { class: 'muted time' }), h('span', { class: 'muted publisher' }));
  row.kind = 'file';
  return row;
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
  const texts = [entry.name, formatSize(entry.size), formatTime(entry.updated), machineName(entry.publisher, entry.publisher_label)];
  texts.forEach((text, column) => { row.children[column + 1].textContent = text; });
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
