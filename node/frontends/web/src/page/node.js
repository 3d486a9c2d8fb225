// Requests to the daemon, DOM helpers and formatting. Strings always become text nodes, never markup.

/** The path below which this browser's cookie is valid. `forward.js` finds it in local storage. */
export const base = location.pathname.replace(/\/$/, '');
try {
  if (base) localStorage.setItem('path', base);
} catch {
  // Without local storage, only a bookmark of this page stays logged in.
}

/** Creates an element with attributes, listeners (`onclick`) and children. */
export function h(tag, attributes = {}, ...children) {
  const svg = ['svg', 'path', 'circle', 'text', 'g', 'title'].includes(tag);
  const element = svg ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? '' : value);
  }
  for (const child of children.flat()) if (child !== null && child !== undefined) element.append(child);
  return element;
}

export const byId = (id) => document.getElementById(id);

export const errorText = (error) => h('p', { class: 'bad', role: 'alert' }, error.message);

export const tableRow = (...cells) => h('tr', {}, cells.map((cell) => h('td', {}, cell)));

/** Replaces an element's children only if they differ. This keeps focus and selection, and screen readers quiet. */
export function update(element, children) {
  const next = element.cloneNode();
  next.append(...children);
  if (!next.isEqualNode(element)) element.replaceChildren(...next.childNodes);
}

/** Number of lines parsed before the page handles input again. */
const BATCH_LINES = 4096;

/** A lock-out logs this browser out. The page then stays, so that its result can be read. */
export const logout = { isExpected: false };

/** Like `fetch`, with an error that a person can act on if the daemon does not answer. */
export function request(url, options) {
  return fetch(url, options).catch((error) => {
    throw error instanceof TypeError ? new Error('p2p-node is not responding. Check that it runs on that machine, and try again.') : error;
  });
}

/** Parses a response of JSON lines. Throws the daemon's error, if any. */
async function parseLines(response) {
  if (response.status === 401 && !logout.isExpected) {
    location.reload();
  }
  const text = (await response.text()).split('\n').filter(Boolean);
  const all = [];
  for (let start = 0; start < text.length; start += BATCH_LINES) {
    if (start) await new Promise((resolve) => { setTimeout(resolve); });
    all.push(...JSON.parse(`[${text.slice(start, start + BATCH_LINES)}]`));
  }
  const failed = all.find((line) => line.error);
  if (failed) {
    const { kind, message, hint } = failed.error;
    throw Object.assign(new Error([message, hint].filter(Boolean).join('; ')), { kind, hint, reason: message, followUp: failed.follow_up, fields: failed.fields });
  }
  return all;
}

/** Runs a read-only command. */
export async function get(command, query = {}, signal) {
  return parseLines(await request(`api/v1/${command}?${new URLSearchParams(query)}`, { signal }));
}

/** Runs a command that changes something. */
export async function post(command, body = {}) {
  const headers = { 'content-type': 'application/json' };
  return parseLines(await request(`api/v1/${command}`, { method: 'POST', headers, body: JSON.stringify(body) }));
}

/** Returns the URL that serves a file or folder. */
export function contentUrl(reference, query = {}) {
  const path = reference.split('/').map(encodeURIComponent).join('/');
  const search = new URLSearchParams(query).toString();
  return `${base}/content/${path}${search && `?${search}`}`;
}

export function formatSize(bytes) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return `${unit && bytes < 100 ? bytes.toFixed(1) : Math.round(bytes)} ${units[unit]}`;
}

export function formatDuration(seconds) {
  for (const [length, name] of [[86400, 'd'], [3600, 'h'], [60, 'min']]) {
    if (seconds >= length) return `${Math.round(seconds / length)} ${name}`;
  }
  return `${Math.round(seconds)} s`;
}

const DATE_AND_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'short' });
const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: 'short' });

/** Formats a time in the browser's zone: "17:49", "yesterday 17:49", "tomorrow 17:49", or with its date. */
export function formatTime(text) {
  // Rounding absorbs days of 23 and 25 hours.
  const days = Math.round((new Date(text).setHours(0, 0, 0, 0) - new Date().setHours(0, 0, 0, 0)) / 86400000);
  const day = ['yesterday ', '', 'tomorrow '][days + 1];
  return day === undefined ? DATE_AND_TIME.format(new Date(text)) : day + TIME.format(new Date(text));
}

export const plural = (count, noun) => `${count.toLocaleString()} ${noun}${count === 1 ? '' : 's'}`;

export const itemsText = (names) => (names.length === 1 ? names[0] : plural(names.length, 'item'));

/** Joins the warnings in a command's lines, except that about fresh reads: the page makes none, and its header says who is away. */
export const warningsText = (lines) => [...new Set(lines.flatMap((line) => line.short ?? line.warnings ?? []))].filter((text) => !text.includes('--fresh')).join(' ');

/** Returns a sentence and a CSS class for the confirmed copies of one file or folder. */
export function copiesText({ min, wanted: stored }) {
  const wanted = document.body.hasAttribute('data-pair') ? 2 : stored;
  if (min === 0) return ['Some data has no confirmed copy', 'bad'];
  if (min === 1) return ['Only on 1 machine: there is no second copy', 'warning'];
  return min < wanted ? [`Has only ${min} of ${wanted} copies`, 'warning'] : [`Safe on ${min} machines`, 'good'];
}

/** Icon outlines by kind of entry. */
const SHAPES = {
  file: 'M4 1.5h5.5l3 3v10H4z M9.5 1.5v3h3',
  directory: 'M1.5 3h5l1.5 2h6.5v8.5h-13z',
  symlink: 'M2 8h11 M9 4l4 4-4 4',
  encrypted: 'M3.5 7h9v7h-9z M5.5 7V5a2.5 2.5 0 0 1 5 0v2',
};
export const icon = (kind) => h('svg', { viewBox: '0 0 16 16', class: 'icon', role: 'img', 'aria-label': kind }, h('path', { d: SHAPES[kind] ?? SHAPES.file }));

/** The labels that several machines have. */
export const sharedLabels = new Set();

/** Returns a machine's label, with the end of its id if it has no label of its own. */
export function machineName(id, label) {
  const end = `…${id.slice(-8)}`;
  return sharedLabels.has(label) ? `${label} (${end})` : label || end;
}

export const publisherName = (line) => machineName(line.publisher, line.publisher_label);
