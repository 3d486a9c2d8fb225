// Uploads the files and folders that are chosen or dropped.
import { sendBatch } from './batch.js';
import { actionButton, notifyError } from './dialog.js';
import { byId, copiesText, formatSize, h, post, warningsText } from './node.js';
import { archive, wrap } from './tar.js';

/** A browser has six connections to a host, and the page needs some for itself. */
const MAX_RUNNING = 3;
/** How long the daemon waits for an answer before it keeps both. */
const ASK_SECONDS = 30;
/** More items than this at once are sent as a batch, which survives interruptions. */
const MAX_SINGLE = 16;
/** The name that photos go into if no folder is open. */
const PHOTOS = 'Photos';
const running = new Map();
/** Functions that start the uploads that wait for their turn. */
const waiting = new Set();

function startWaiting() {
  for (const start of waiting) {
    if (running.size >= MAX_RUNNING) return;
    waiting.delete(start);
    start();
  }
}

/** Returns a sentence and a CSS class for the daemon's response to an upload. */
function outcomeText({ responseText, status }) {
  let lines;
  try {
    lines = responseText.trim().split('\n').map((text) => JSON.parse(text));
  } catch {
    // A proxy, or the check of the login, answers in its own way.
    return [`The upload failed with status ${status}.`, 'bad'];
  }
  const [{ error, short, replicas, unchanged }] = lines;
  if (error) return [[error.message, error.hint].filter(Boolean).join('; '), 'bad'];
  const numbered = lines.map((line) => line.stored_as.split('/').at(-1)).filter((name, index) => name.normalize() !== lines[index].path.normalize());
  const renamed = numbered.length ? (lines.length > 1 ? `, ${numbered.length} under a numbered name` : ` as ${numbered[0]}`) : '';
  const place = unchanged ? `Already there${renamed}. ` : renamed && `Added${renamed}. `;
  const warnings = warningsText(lines);
  const [text, style] = warnings ? [warnings, short ? 'bad' : 'warning'] : copiesText(replicas);
  return [place + text, style];
}

/** Uploads a file, a folder or a batch, and shows progress until all copies are confirmed. */
function send(name, items, query) {
  const job = crypto.getRandomValues(new Uint32Array(2)).join('-');
  const total = items.reduce((sum, { file }) => sum + (file?.size ?? 0), 0);
  const request = new XMLHttpRequest();
  const [state, bar] = [h('span', { class: 'muted' }, 'waiting'), h('progress', { max: 1, value: 0, 'aria-label': name })];
  const cancelled = () => end('Cancelled; nothing was added.', 'muted');
  const buttons = h('div', { class: 'buttons' }, h('button', { onclick: () => (waiting.delete(start) ? cancelled() : request.abort()) }, 'Cancel'));
  const line = h('li', {}, h('span', {}, `${name} `, state), buttons, bar);
  byId('uploads').append(line);
  const end = (text, style) => {
    running.delete(job);
    state.textContent = text;
    state.className = style;
    line.className = style === 'bad' ? '' : 'done';
    bar.remove();
    buttons.replaceChildren(h('button', { 'aria-label': 'Dismiss', onclick: () => (style === 'bad' ? line.remove() : dismissDone()) }, '✕'));
    startWaiting();
  };
  const start = () => {
    running.set(job, { line, state, bar, buttons, total, batch: query.batch, merges: query.into && items[0].path.includes('/') });
    request.open('POST', `/api/v1/upload?${new URLSearchParams({ job, ...query })}`);
    request.setRequestHeader('content-type', 'application/x-tar');
    request.send(archive(items));
  };
  request.upload.addEventListener('progress', (event) => {
    // The browser may report the last bytes after the daemon has asked its question.
    if (line.classList.contains('question')) return;
    bar.value = event.loaded / event.total / 2;
    state.textContent = `sending: ${formatSize(event.loaded)} of ${formatSize(event.total)}`;
  });
  request.addEventListener('load', () => end(...outcomeText(request)));
  request.addEventListener('error', () => end('The upload failed. Check that the machine is running and has space.', 'bad'));
  request.addEventListener('abort', cancelled);
  waiting.add(start);
  startWaiting();
}

/** Dismisses all finished uploads at once, except the failed ones. */
function dismissDone() {
  for (const line of byId('uploads').querySelectorAll('.done')) line.remove();
}

/** Shows or withdraws the question whether an upload is the next version. */
function showQuestion(job, { line, state, buttons, merges }, open) {
  if (line.classList.contains('question') === open) return;
  line.classList.toggle('question', open);
  const question = merges ? 'Replace the files in it that differ?' : 'Is this its next version?';
  state.textContent = open ? `exists with other content. ${question} Without an answer both are kept.` : 'making copies';
  const answer = (text, replace) => actionButton(text, () => post('upload/answer', { job, replace }));
  buttons.replaceChildren(...(open ? [answer('Keep both', false), answer(merges ? 'Replace' : 'Next version', true)] : []));
  if (open && !document.activeElement.matches('input')) buttons.firstChild.focus();
}

/** Shows the daemon's progress on uploads that it has received completely, and its questions about them. */
export function showProgress({ uploads, questions }) {
  for (const [job, upload] of running) {
    showQuestion(job, upload, questions.includes(job));
    const [{ state, bar, total }, current] = [upload, uploads[job]];
    if (!current?.bytes) continue;
    // The daemon counts each item of a batch anew.
    if (upload.batch) {
      bar.removeAttribute('value');
      state.textContent = 'making copies';
      continue;
    }
    bar.value = 0.5 + current.bytes / Math.max(1, total) / 2;
    state.textContent = `making copies: ${formatSize(current.bytes)} of ${formatSize(total)}`;
  }
}

/** Returns the reference of the open folder, if it can be changed. */
const openFolder = () => document.querySelector('[data-into]')?.dataset.into;

/** Uploads groups, each a file or a folder's items: into a folder as one version, or else each under its own name. */
function add(groups, into) {
  if (groups.length && !into && byId('content').hidden) location.hash = '#content';
  dismissDone();
  if (groups.length > MAX_SINGLE) {
    sendBatch(groups, into);
    return;
  }
  if (into && groups.length > 1) {
    send(`${groups.length} items`, wrap(groups), { into, batch: true });
    return;
  }
  const query = { ...(into ? { into } : { named: true }), ask: groups.length === 1 ? ASK_SECONDS : 0 };
  for (const items of groups) send(items[0].path.split('/')[0], items, query);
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
byId('add-photos').addEventListener('click', () => byId('photos').click());
byId('photos').addEventListener('change', ({ target }) => {
  const [groups, into] = [[...target.files].map((file) => [{ path: file.name, file }]), openFolder()];
  target.value = '';
  if (groups.length) sendBatch(groups, into ?? PHOTOS, () => into ?? post('mkdir', { references: [PHOTOS], parents: true }));
});
for (const input of [byId('files'), byId('folder')]) {
  input.addEventListener('change', () => {
    const items = [...input.files].map((file) => ({ path: file.webkitRelativePath || file.name, file }));
    // Files are not grouped by name, because a phone gives all its pictures the same.
    add(items[0]?.path.includes('/') ? [items] : items.map((item) => [item]), openFolder());
    input.value = '';
  });
}
addEventListener('dragover', (event) => {
  event.preventDefault();
  byId('drop').hidden = false;
});
addEventListener('dragleave', (event) => { byId('drop').hidden = event.relatedTarget === null; });
addEventListener('drop', (event) => {
  event.preventDefault();
  byId('drop').hidden = true;
  const dropped = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
  const into = openFolder();
  Promise.all(dropped.map((item) => walk(item))).then((groups) => add(groups, into), notifyError);
});
