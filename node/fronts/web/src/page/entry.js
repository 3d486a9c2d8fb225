// The page of one file or folder: preview, versions, copies and actions.
import { actionButton, notify } from './dialog.js';
import { entryEdits, folderListing } from './folder.js';
import { byId, contentUrl, copiesText, errorText, formatSize, formatTime, get, h, machineName, post, publisherName, tableRow } from './node.js';
import { currentRoute, parentLink } from './route.js';
import { removeEntry, removeInside } from './trash.js';
import { entryAddress, findEntry, ownerOf, versionBanner, versionList } from './versions.js';

const PREVIEW_BYTES = 65536;

/** The page on display: its address, its parts, and the state of the catalogue that it was last loaded for. */
let page;

const table = (rows) => h('table', {}, h('tbody', {}, rows));

/** Shows the file or folder at the current address. `entries` is the catalogue, newest first. */
export function showEntry(entries) {
  const route = currentRoute();
  if (page?.hash !== location.hash) page = createPage(route);
  if (!page) return;
  const namesakes = entries.filter(({ name }) => name.normalize() === route.path[0].normalize());
  const state = JSON.stringify(namesakes, ['publisher', 'version', 'cid', 'others']);
  if (page.state === state) return;
  const loading = Object.assign(page, { state });
  const isLatest = () => page === loading && page.state === state;
  loadItem(route, namesakes).then((loaded) => isLatest() && fillPage(route, loaded)).catch((error) => {
    if (!isLatest()) return;
    page = createPage(route);
    const link = (line) => h('p', {}, h('a', { href: entryAddress(line) }, `${line.name} from ${machineName(...ownerOf(line))}`));
    page.preview.replaceChildren(errorText(error), ...namesakes.map(link), h('a', { href: '#trash' }, 'Look in the trash'));
  });
}

function createPage(route) {
  const { path } = route;
  byId('entry').replaceChildren();
  if (!path.length) return undefined;
  const parents = ['Files', ...path.slice(0, -1)].flatMap((name, depth) => [h('a', parentLink(route, depth), name), ' / ']);
  const [actions, above, below] = [h('div', { class: 'actions' }), h('div'), h('div')];
  const preview = h('div', { class: 'preview', tabindex: -1 }, h('p', { class: 'muted' }, 'Loading …'));
  byId('entry').append(
    h('div', { class: 'toolbar' },
      h('a', { id: 'back', class: 'button', ...parentLink(route, path.length - 1) }, '‹ Back'),
      h('div', { class: 'title' }, h('div', { class: 'breadcrumbs' }, parents), h('h2', { id: 'entry-title' }, path.at(-1))),
      actions),
    above, preview, below);
  const { hash } = location;
  return { hash, actions, above, preview, below, leave: () => location.hash === hash && history.back() };
}

/** Loads the entry, the file or folder in it, and a folder's lines or else the error that they gave. */
async function loadItem(route, namesakes) {
  const missing = new Error('There is no such file or folder. It may have been removed.');
  const entry = await findEntry(route, namesakes);
  if (!entry) throw missing;
  const inside = route.path.slice(1);
  // Only a name gives the key and the original file name. A CID can be cached, and outlasts its version.
  const base = inside.length && entry.kind !== 'encrypted' ? entry.cid : entry.source;
  const list = (path) => get('ls-inside', { reference: [base, ...path].join('/') });
  let item = entry;
  if (inside.length) {
    const siblings = await list(inside.slice(0, -1));
    item = siblings.find(({ name }) => name === inside.at(-1)) ?? siblings.find(({ name }) => name.normalize() === inside.at(-1).normalize());
  }
  if (!item) throw missing;
  const reference = [base, ...inside].join('/');
  const hasKey = item.kind === 'encrypted' && entry.source !== entry.cid;
  if (item.kind !== 'directory' && !hasKey) return { entry, item, reference };
  try {
    const lines = await list(inside);
    // A file is listed as itself.
    return { entry, reference, lines, item: lines[0]?.cid === item.cid ? lines[0] : { ...item, kind: 'directory' } };
  } catch (error) {
    // What cannot be read can still be removed, or replaced by an earlier version.
    return { entry, item, reference, error };
  }
}

function fillPage(route, loaded) {
  const { entry, item, reference } = loaded;
  const inside = route.path.slice(1);
  const focused = document.activeElement;
  page.actions.replaceChildren(...actionsFor(inside, loaded));
  const facts = `${formatSize(item.size)}${entry.kind === 'encrypted' ? ' · encrypted' : ''} · added on ${publisherName(entry)}, ${formatTime(entry.time)}`;
  page.above.replaceChildren(h('p', { class: 'muted' }, facts), versionBanner(entry) ?? '');
  fillPreview(route, loaded);
  const edits = entry.editable && !inside.length ? [h('h3', {}, item.kind === 'directory' ? 'This folder' : 'This file'), entryEdits(entry, page.leave)] : [];
  page.below.replaceChildren(...edits, (!inside.length && versionList(entry)) || '', h('h3', {}, 'Copies'), copiesSection(reference),
    h('details', {}, h('summary', {}, 'Details'), h('p', {}, 'CID: ', h('code', {}, item.cid))));
  if (focused.isConnected) return;
  const successor = [...page.preview.querySelectorAll('[data-focus]')].find(({ dataset }) => dataset.focus === focused.dataset.focus);
  (successor?.offsetParent ? successor : page.preview).focus({ preventScroll: true });
}

function fillPreview(route, { entry, item, reference, lines, error }) {
  const own = page;
  const file = item.kind === 'file' && item.cid;
  // A change to another file must not restart a video.
  if (file && own.file === file) return;
  own.file = file;
  const show = (content) => own.file === file && own.preview.replaceChildren(content);
  if (error) show(errorText(error));
  else if (file) filePreview(reference, item).catch(errorText).then(show);
  else if (item.kind === 'directory') show(folderListing(route, entry, lines));
  else show(h('p', {}, item.kind === 'encrypted' ? 'This is encrypted and has no name. Read it with p2p-node get and its key.' : 'This is a symbolic link.'));
}

function actionsFor(inside, { entry, item, reference }) {
  const download = (text, query) => h('a', { class: 'button primary', href: contentUrl(reference, query) }, text);
  const pin = async () => notify(`Pinned ${entry.name}.`, await post('pin', { reference: entry.cid }));
  const remove = async () => {
    const { leave } = page;
    await (inside.length ? removeInside(entry, inside.slice(0, -1), [item.name]) : removeEntry(entry));
    leave();
  };
  return [
    item.kind === 'file' && download('Download', { download: true }),
    item.kind === 'directory' && download('Download .tar', { format: 'tar' }),
    !inside.length && actionButton('Pin', pin, { title: 'Keep a whole copy on the machine that serves this page' }),
    (inside.length ? entry.editable : entry.changeable && entry.isCurrent)
      && actionButton(item.kind === 'directory' ? 'Remove folder' : 'Remove', remove, { class: 'danger' }),
  ].filter(Boolean);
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
