// Uploads files as a tar archive. The browser reads them while it sends, so no file is held in memory.
import { byId, copiesText, formatSize, h } from './node.js';

const BLOCK = 512;
const running = new Map();
const encoder = new TextEncoder();

/** Builds a tar header (POSIX ustar). */
function tarHeader(name, length, type, modified = 0) {
  const block = new Uint8Array(BLOCK);
  const put = (at, text) => block.set(encoder.encode(text), at);
  put(0, name);
  put(100, '0000644\0');
  put(108, '0000000\0');
  put(116, '0000000\0');
  put(124, `${length.toString(8).padStart(11, '0').slice(-11)}\0`);
  put(136, `${Math.max(0, Math.floor(modified / 1000)).toString(8).padStart(11, '0')}\0`);
  put(148, '        ');
  put(156, type);
  put(257, 'ustar\0' + '00');
  put(148, `${block.reduce((sum, byte) => sum + byte, 0).toString(8).padStart(6, '0')}\0 `);
  return block;
}

const padding = (length) => new Uint8Array((BLOCK - (length % BLOCK)) % BLOCK);

/** Builds a record of an extended header, which starts with its own length. */
function paxRecord(name, value) {
  const bytes = encoder.encode(` ${name}=${value}\n`).length;
  let length = bytes + 1;
  while (String(length).length + bytes !== length) length = String(length).length + bytes;
  return `${length} ${name}=${value}\n`;
}

/** Builds an archive entry. The extended header holds the path and size, which may exceed the plain header's limits. */
function entry(path, file) {
  const extended = encoder.encode(paxRecord('path', path) + (file ? paxRecord('size', file.size) : ''));
  const parts = [tarHeader('./PaxHeaders/entry', extended.length, 'x'), extended, padding(extended.length)];
  parts.push(tarHeader('entry', file?.size ?? 0, file ? '0' : '5', file?.lastModified));
  if (file) parts.push(file, padding(file.size));
  return parts;
}

function archive(items) {
  return new Blob([...items.flatMap(({ path, file }) => entry(path, file)), new Uint8Array(2 * BLOCK)]);
}

/** Uploads one file or folder, and shows progress until all copies are confirmed. */
function send(name, items) {
  const job = `${Date.now()}-${running.size}-${name.slice(0, 16).replace(/[^\w]/g, '')}`;
  const total = items.reduce((sum, { file }) => sum + (file?.size ?? 0), 0);
  const request = new XMLHttpRequest();
  const [state, bar] = [h('span', { class: 'muted' }, 'sending'), h('progress', { max: 1, value: 0, 'aria-label': name })];
  const cancel = h('button', { onclick: () => request.abort() }, 'Cancel');
  const line = h('li', {}, h('span', {}, `${name} `, state), cancel, bar);
  byId('uploads').append(line);
  running.set(job, { state, bar, total });
  const end = (text, style) => {
    running.delete(job);
    state.textContent = text;
    state.className = style;
    bar.remove();
    cancel.replaceWith(h('button', { 'aria-label': 'Dismiss', onclick: () => line.remove() }, '✕'));
  };
  request.upload.addEventListener('progress', (event) => {
    bar.value = event.loaded / event.total / 2;
    state.textContent = `sending: ${formatSize(event.loaded)} of ${formatSize(event.total)}`;
  });
  request.addEventListener('load', () => {
    const lines = request.responseText.split('\n').filter(Boolean).map((text) => JSON.parse(text));
    const failed = lines.find((item) => item.error)?.error;
    const short = lines.find((item) => item.short)?.short;
    if (failed) end([failed.message, failed.hint].filter(Boolean).join('; '), 'bad');
    else if (short) end(short, 'bad');
    else {
      const [{ replicas, warnings }] = lines;
      const [text, style] = copiesText(replicas);
      end(warnings?.join(' ') ?? text, warnings ? 'warning' : style);
    }
  });
  request.addEventListener('error', () => end('The upload failed. Check that the machine is running and has space.', 'bad'));
  request.addEventListener('abort', () => end('Cancelled; nothing was added.', 'muted'));
  request.open('POST', `/api/v1/upload?${new URLSearchParams({ job })}`);
  request.setRequestHeader('content-type', 'application/x-tar');
  request.send(archive(items));
}

/** Shows the daemon's progress on uploads that it has received completely. */
export function showProgress(uploads) {
  for (const [job, { state, bar, total }] of running) {
    const current = uploads[job];
    if (!current?.bytes) continue;
    bar.value = 0.5 + current.bytes / Math.max(1, total) / 2;
    state.textContent = `making copies: ${formatSize(current.bytes)} of ${formatSize(total)}`;
  }
}

/** Starts one upload for each top-level file or folder. */
function add(items) {
  const groups = new Map();
  for (const item of items) {
    const top = item.path.split('/')[0];
    groups.set(top, [...(groups.get(top) ?? []), item]);
  }
  // Progress is shown above the list of all files.
  if (byId('content').hidden) location.hash = '#content';
  for (const [top, inside] of groups) send(top, inside);
}

/** Lists a dropped entry recursively. Folders are included, so that empty ones are kept. */
async function walk(dropped, path = '') {
  const fullPath = path + dropped.name;
  if (dropped.isFile) return [{ path: fullPath, file: await new Promise((resolve, failed) => { dropped.file(resolve, failed); }) }];
  const reader = dropped.createReader();
  const found = [{ path: `${fullPath}/` }];
  for (;;) {
    const batch = await new Promise((resolve, failed) => { reader.readEntries(resolve, failed); });
    if (!batch.length) return found;
    for (const item of batch) found.push(...(await walk(item, `${fullPath}/`)));
  }
}

byId('add-files').addEventListener('click', () => byId('files').click());
byId('add-folder').addEventListener('click', () => byId('folder').click());
for (const input of [byId('files'), byId('folder')]) {
  input.addEventListener('change', () => {
    add([...input.files].map((file) => ({ path: file.webkitRelativePath || file.name, file })));
    input.value = '';
  });
}
addEventListener('dragover', (event) => {
  event.preventDefault();
  byId('drop').hidden = false;
});
addEventListener('dragleave', (event) => { byId('drop').hidden = event.relatedTarget === null; });
addEventListener('drop', async (event) => {
  event.preventDefault();
  byId('drop').hidden = true;
  const dropped = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
  for (const item of dropped) add(await walk(item));
});
