// Uploads hundreds of items, such as a phone's pictures, in parts. A part that breaks off is sent again, which is
// harmless: the daemon recognises content that a name or folder has already.
import { byId, copiesText, formatSize, h, plural } from './node.js';
import { archive, wrap } from './tar.js';

/** Each part is a version of its folder, and ten are kept. So a batch has few parts, unless they would be large. */
const MAX_PARTS = 8;
const MAX_PART_BYTES = 256 << 20;
/** A phone that wakes up can leave a request hanging. Without progress for so many milliseconds, it is sent again. */
const STALL_TIMEOUT = 30000;
const MAX_PAUSE = 30000;

const bytesOf = (groups) => groups.flat().reduce((sum, { file }) => sum + (file?.size ?? 0), 0);

/** Splits a batch. Without a folder each item is a name of its own, and so a part of its own. */
function split(groups, into) {
  const [parts, most] = [[[]], into ? Math.ceil(groups.length / MAX_PARTS) : 1];
  for (const group of groups) {
    const part = parts.at(-1);
    if (part.length >= most || (part.length && bytesOf([...part, group]) > MAX_PART_BYTES)) parts.push([group]);
    else part.push(group);
  }
  return parts;
}

/** Waits for a time, or until the page is shown or online again. */
function pause(milliseconds, signal) {
  return new Promise((resolve) => {
    const waiting = new AbortController();
    const wake = () => resolve(waiting.abort());
    setTimeout(wake, milliseconds);
    for (const [target, event] of [[document, 'visibilitychange'], [window, 'online'], [signal, 'abort']]) target.addEventListener(event, wake, { signal: waiting.signal });
  });
}

/** Sends one part. Resolves to the daemon's lines, or to nothing if it is worth trying again. */
function sendPart(part, into, signal, onProgress) {
  const request = new XMLHttpRequest();
  const query = { job: crypto.getRandomValues(new Uint32Array(2)).join('-'), ...(into ? { into, batch: true } : { named: true }) };
  let watchdog;
  const watch = () => {
    clearTimeout(watchdog);
    watchdog = setTimeout(() => request.abort(), STALL_TIMEOUT);
  };
  request.upload.addEventListener('progress', (event) => {
    watch();
    onProgress(event.loaded / event.total);
  });
  // Making the copies may take long, and shows no progress here. But no connection outlives a locked screen.
  request.upload.addEventListener('load', () => clearTimeout(watchdog));
  const ended = new AbortController();
  document.addEventListener('visibilitychange', () => document.hidden || watch(), { signal: ended.signal });
  signal.addEventListener('abort', () => request.abort(), { signal: ended.signal });
  return new Promise((resolve) => {
    request.addEventListener('loadend', () => {
      clearTimeout(watchdog);
      ended.abort();
      try {
        resolve(request.responseText.trim().split('\n').map((text) => JSON.parse(text)));
      } catch {
        resolve(request.status >= 400 && request.status < 500 ? [{ error: { message: `The upload failed with status ${request.status}.` } }] : undefined);
      }
    });
    request.open('POST', `/api/v1/upload?${new URLSearchParams(query)}`);
    request.send(archive(into ? wrap(part) : part[0]));
    watch();
  });
}

/** Returns whether all files of a part can still be read. A browser reports a file that is gone as a network error. */
async function isReadable(part) {
  const reads = await Promise.allSettled(part.flat().map(({ file }) => file?.slice(0, 1).arrayBuffer()));
  return reads.every(({ status }) => status === 'fulfilled');
}

/** Keeps the screen on while the page is shown. Browsers allow that only over HTTPS. */
function keepAwake(signal) {
  const request = () => navigator.wakeLock?.request('screen').then((lock) => {
    if (signal.aborted) lock.release();
    else signal.addEventListener('abort', () => lock.release());
  }, () => {});
  document.addEventListener('visibilitychange', request, { signal });
  addEventListener('beforeunload', (event) => event.preventDefault(), { signal });
  request();
}

/** Uploads groups, each a file or a folder's items, and says of each whether it is safe. `prepare` runs first. */
export async function sendBatch(groups, into, prepare = () => {}) {
  const [running, total, outcomes] = [new AbortController(), bytesOf(groups) || 1, new Map()];
  const { signal } = running;
  const rows = new Map(groups.map((group) => [group, h('div', { class: 'muted' }, `${group[0].path.split('/')[0]}: `, h('span', {}, 'waiting'))]));
  const [state, bar] = [h('span'), h('progress', { max: 1, value: 0, 'aria-label': 'Upload' })];
  const button = h('button', { onclick: () => (signal.aborted ? line.remove() : running.abort()) }, 'Cancel');
  const line = h('li', { class: 'batch' }, state, button, bar, h('details', { 'aria-live': 'off' }, h('summary', {}, 'Each file'), [...rows.values()]));
  byId('uploads').append(line);
  const count = (style) => [...outcomes.values()].filter((other) => other === style).length;
  const show = (note) => {
    const counts = [`${count('good')} of ${plural(groups.length, 'file')} safe${into ? ` in ${into.split('/').at(-1)}` : ''}`, count('warning') && `${count('warning')} with too few copies`, count('bad') && `${count('bad')} not added`, note];
    state.textContent = counts.filter(Boolean).join('; ');
  };
  const finish = (group, text, style) => {
    outcomes.set(group, style);
    rows.get(group).className = style;
    rows.get(group).lastChild.textContent = text;
  };
  const send = async (part) => {
    const done = bytesOf([...outcomes.keys()]);
    const onProgress = (fraction) => {
      bar.value = (done + fraction * bytesOf(part)) / total;
      show(`${formatSize(bar.value * total)} of ${formatSize(total)} sent`);
    };
    for (let delay = 1000, failures = 0; !signal.aborted; delay = Math.min(2 * delay, MAX_PAUSE)) {
      const lines = await sendPart(part, into, signal, onProgress);
      const error = lines?.find((of) => of.error)?.error;
      // The daemon reports a connection that broke, or its own stop, as a plain failure.
      if (lines && !(error?.kind === 'failed' && ++failures < 4)) {
        const outcome = (of) => (error ? [[error.message, error.hint].filter(Boolean).join('; '), 'bad'] : copiesText(of.replicas));
        return part.forEach((group, index) => finish(group, ...outcome(lines[index])));
      }
      if (!(await isReadable(part))) {
        if (part.length === 1) return finish(part[0], 'It cannot be read any more.', 'bad');
        const readable = [];
        for (const group of part) await ((await isReadable([group])) ? readable.push(group) : send([group]));
        return readable.length && send(readable);
      }
      show('waiting for the connection');
      await pause(delay, signal);
    }
    return undefined;
  };
  keepAwake(signal);
  show();
  // If the folder cannot be made, the upload says why.
  await Promise.resolve(prepare()).catch(() => {});
  for (const part of split(groups, into)) await send(part);
  for (const group of groups) if (!outcomes.has(group)) finish(group, 'Cancelled.', 'bad');
  running.abort();
  show();
  state.className = ['bad', 'warning', 'good'].find(count);
  bar.remove();
  Object.assign(button, { textContent: '✕', ariaLabel: 'Dismiss' });
}
