// The page of one file or folder: preview, versions, copies and actions.
import { byId, contentUrl, copiesText, formatSize, formatTime, get, h, icon, machineName, post, tableRow } from './node.js';
import { address, currentRoute, parentLink } from './route.js';

const PREVIEW_BYTES = 65536;

/** Address and version on display. An unrelated change of the catalogue must not restart a video. */
let displayed;

const table = (rows) => h('table', {}, h('tbody', {}, rows));
const errorText = (error) => h('p', { class: 'bad', role: 'alert' }, error.message);

/** Returns the address of a catalogue entry. It follows new versions, unless only the CID tells the entry from another. */
export function entryAddress(entry, entries) {
  const query = new URLSearchParams({ machine: entry.publisher.slice(-8) });
  if (entries.some((other) => other !== entry && other.name === entry.name && other.publisher === entry.publisher)) query.set('cid', entry.cid);
  return address([entry.name], query.toString());
}

/** Finds the oldest match, so that a later file with the same name does not take over an address. */
function findEntry(route, entries) {
  const { machine = '', cid = '' } = Object.fromEntries(new URLSearchParams(route.query));
  return entries.findLast((entry) => entry.name === route.path[0] && entry.publisher.endsWith(machine) && entry.cid.endsWith(cid));
}

/** Shows the file or folder at the current address. `entries` is the catalogue, newest first. */
export function showEntry(entries) {
  const route = currentRoute();
  const { path } = route;
  const entry = findEntry(route, entries);
  const key = `${location.hash} ${entry?.cid} ${entry?.version}`;
  if (displayed === key) return;
  displayed = key;
  byId('entry').replaceChildren();
  if (!path.length) return;
  const parents = ['Files', ...path.slice(0, -1)].flatMap((name, depth) => [h('a', parentLink(route, depth), name), ' / ']);
  const actions = h('div', { class: 'actions' });
  const body = h('div', {}, h('p', { class: 'muted' }, 'Loading …'));
  byId('entry').append(
    h('div', { class: 'toolbar' },
      h('a', { id: 'back', class: 'button', ...parentLink(route, path.length - 1) }, '‹ Back'),
      h('div', { class: 'title' }, h('div', { class: 'breadcrumbs' }, parents), h('h2', { id: 'entry-title' }, path.at(-1))),
      actions),
    body);
  fillEntry(route, entry, actions, body).catch((error) => body.replaceChildren(errorText(error)));
}

async function fillEntry(route, entry, actions, body) {
  const inside = route.path.slice(1);
  let item = entry;
  if (entry && inside.length) {
    const siblings = await get('ls-inside', { reference: [entry.cid, ...inside.slice(0, -1)].join('/') });
    item = siblings.find(({ name }) => name === inside.at(-1));
  }
  if (!item) throw new Error('There is no such file or folder. It may have been removed.');
  const reference = [entry.cid, ...inside].join('/');
  if (item.kind === 'file') actions.append(h('a', { class: 'button primary', href: contentUrl(reference, { download: true }) }, 'Download'));
  if (item.kind === 'directory') actions.append(h('a', { class: 'button primary', href: contentUrl(reference, { format: 'tar' }) }, 'Download .tar'));
  const preview = h('div', { class: 'preview' }, h('p', { class: 'muted' }, 'Loading …'));
  const versions = h('div');
  body.replaceChildren(
    h('p', { class: 'muted' }, `${formatSize(item.size)} · added on ${machineName(entry.publisher, entry.publisher_label)}, ${formatTime(entry.updated)}`),
    preview, versions, h('h3', {}, 'Copies'), copiesSection(reference),
    h('details', {}, h('summary', {}, 'Details'), h('p', {}, 'CID: ', h('code', {}, item.cid))));
  if (!inside.length) addEntryActions(entry, actions, versions);
  preview.replaceChildren(await renderPreview(route, reference, item).catch(errorText));
}

/** Adds the actions and versions, which apply only to a whole entry. */
function addEntryActions(entry, actions, versions) {
  const name = `${entry.publisher}/${entry.name}`;
  // An unnamed entry is listed under its file name, but is identified by its CID.
  const lines = get('history', { reference: name }).then((all) => (all[0]?.cid === entry.cid ? all : []), () => []);
  const remove = async ({ target }) => {
    if (!confirm(`Remove ${entry.name} from every machine?`)) return;
    const { hash } = location;
    const removed = await runAction(target, 'rm', { references: [(await lines).length ? name : entry.cid] }, 'Removed.');
    if (removed && location.hash === hash) history.back();
  };
  const pin = ({ target }) => runAction(target, 'pin', { reference: entry.cid }, 'Pinned.');
  actions.append(h('button', { onclick: pin, title: 'Keep a whole copy on the machine that serves this page' }, 'Pin'), h('button', { class: 'danger', onclick: remove }, 'Remove'));
  const restore = (line) => ({ target }) => runAction(target, 'restore', { reference: `${name}@${line.version}` }, 'Restored.');
  const row = (line, index) => tableRow(`Version ${line.version}`, formatTime(line.time), line.removed ? 'removed' : formatSize(line.size),
    index === 0 ? 'current' : line.removed ? '' : h('button', { onclick: restore(line) }, 'Restore'));
  lines.then((all) => all.length > 1 && versions.append(h('h3', {}, 'Versions'), table(all.map(row))));
}

/** Runs a button's command and shows the outcome in its place. Returns whether it succeeded. */
async function runAction(button, command, body, success) {
  button.disabled = true;
  button.parentNode.querySelector('.bad')?.remove();
  try {
    await post(command, body);
    button.replaceWith(h('span', { class: 'good', role: 'status' }, success));
    return true;
  } catch (error) {
    button.disabled = false;
    button.parentNode.append(errorText(error));
    return false;
  }
}

/** Counts copies only on request, because that asks the machines about every chunk. */
function copiesSection(reference) {
  const section = h('div', { id: 'copies' });
  const check = async () => {
    section.textContent = 'Asking the machines …';
    try {
      const [{ holders, labels, chunks, replicas }] = await get('stat', { reference });
      const share = (held) => (held === chunks ? 'has all of it' : `has about ${Math.max(1, Math.floor((100 * held) / chunks))} %`);
      const [text, style] = copiesText(replicas);
      section.replaceChildren(h('p', { class: style }, text), table(Object.entries(holders).map(([id, held]) => tableRow(machineName(id, labels?.[id]), share(held)))));
    } catch (error) {
      section.replaceChildren(errorText(error));
    }
  };
  section.append(h('button', { onclick: check }, 'Check the copies'));
  return section;
}

async function renderPreview({ path, query }, reference, item) {
  if (item.kind === 'file') return filePreview(reference, item);
  if (item.kind !== 'directory') return h('p', {}, item.kind === 'encrypted' ? 'This is encrypted. Read it with p2p-node get.' : 'This is a symbolic link.');
  const lines = await get('ls-inside', { reference });
  lines.sort((a, b) => (b.kind === 'directory') - (a.kind === 'directory'));
  const link = (line) => h('a', { href: address([...path, line.name], query) }, icon(line.kind), h('span', {}, line.name), h('span', { class: 'muted' }, formatSize(line.size)));
  return lines.length ? h('div', { class: 'listing' }, lines.map(link)) : h('p', { class: 'muted' }, 'This folder is empty.');
}

/** Shows an image, video, audio or text, by the content type that the daemon sends. */
async function filePreview(reference, item) {
  if (item.size === 0) return h('p', { class: 'muted' }, 'This file is empty.');
  const url = contentUrl(reference);
  const response = await fetch(url, { headers: { range: `bytes=0-${PREVIEW_BYTES - 1}` } });
  if (!response.ok) throw new Error('No connected machine has this file.');
  const type = response.headers.get('content-type') ?? '';
  if (type.startsWith('image/')) return h('img', { src: url, alt: item.name });
  if (type.startsWith('video/')) return h('video', { src: url, controls: true });
  if (type.startsWith('audio/')) return h('audio', { src: url, controls: true });
  const bytes = new Uint8Array(await response.arrayBuffer());
  const truncated = item.size > bytes.length;
  try {
    // The range may end inside a character.
    const text = new TextDecoder('utf-8', { fatal: true }).decode(bytes, { stream: truncated });
    if (text.includes('\0')) throw new TypeError('binary data');
    return h('pre', {}, text, truncated ? '\n…' : '');
  } catch {
    return h('p', { class: 'muted' }, 'There is no preview for this type of file.');
  }
}
