// The list of uploads at the bottom of the page: progress, questions and results.
import { byId, h, update } from './node.js';
import { batchVerdict, closingRemark, fileVerdict, isSingleFile, progressOf, questionText } from './upload-text.js';

/** @import { UploadBatch } from './upload-batch.js' */

const REDRAW_MS = 250;
const MAX_LISTED_FILES = 1000;
/** The sort order of the "Each file" list, which begins with the files that need attention. */
const STYLE_ORDER = ['bad', 'warning', 'muted', 'good'];

/**
 * Keeps the screen on, which browsers allow only over HTTPS, and asks before the page is closed.
 * @param {AbortSignal} signal Releases the wake lock and stops the prompt when aborted.
 */
function keepAwake(signal) {
  const request = () => navigator.wakeLock?.request('screen').then((lock) => {
    if (signal.aborted) lock.release();
    else signal.addEventListener('abort', () => lock.release());
  }, () => {});
  document.addEventListener('visibilitychange', request, { signal });
  addEventListener('beforeunload', (event) => event.preventDefault(), { signal });
  request();
}

/** Dismisses all finished uploads, except the failed ones. */
function dismissDone() {
  for (const line of document.querySelectorAll('#uploads .done')) line.remove();
}

/** @param {UploadBatch} batch */
function fileRows({ files, question }) {
  const asked = new Set(question?.files);
  const taken = { text: 'already exists with different content', style: 'warning' };
  const verdicts = files.map((file) => ({ path: file.path, ...(asked.has(file) ? taken : fileVerdict(file)) }));
  verdicts.sort((a, b) => STYLE_ORDER.indexOf(a.style) - STYLE_ORDER.indexOf(b.style));
  const rows = verdicts.slice(0, MAX_LISTED_FILES)
    .map(({ path, text, style }) => h('p', {}, h('span', {}, path), ' ', h('span', { class: style }, text)));
  if (files.length > rows.length) rows.push(h('p', { class: 'muted' }, `and ${files.length - rows.length} more`));
  return rows;
}

/** @type {(text: string, onclick: () => void, attributes?: object) => HTMLElement} */
const button = (text, onclick, attributes) => h('button', { type: 'button', onclick, ...attributes }, text);

class UploadLine {
  #running = false;
  #phase = '';
  #headline = h('p', { 'aria-atomic': 'true' });
  #remark = h('p', { class: 'muted' });
  #buttons = h('div', { class: 'upload-buttons' });
  #bar = h('progress', { 'aria-label': 'Sent', 'aria-live': 'off' });
  #files = h('div', { class: 'upload-files', role: 'group', 'aria-label': 'Each file', tabindex: 0 });
  #details = h('details', { 'aria-live': 'off' }, h('summary', {}, 'Each file'), this.#files);
  element = h('li', {}, h('div', {}, this.#headline, this.#remark), this.#buttons, this.#bar, this.#details);

  /** @param {UploadBatch} batch */
  constructor(batch) {
    this.batch = batch;
    this.#details.hidden = isSingleFile(batch) || !batch.files.length;
    this.#details.addEventListener('toggle', () => this.#draw());
  }

  async run() {
    const ended = new AbortController();
    keepAwake(ended.signal);
    addEventListener('pagehide', () => this.batch.commitBeforeClosing(), { signal: ended.signal });
    const finished = this.batch.run();
    const timer = setInterval(() => this.#draw(), REDRAW_MS);
    this.#running = true;
    this.#draw();
    await finished;
    clearInterval(timer);
    ended.abort();
    this.#running = false;
    this.#draw();
  }

  #draw() {
    const { batch } = this;
    if (this.#details.open) update(this.#files, fileRows(batch));
    if (batch.question) {
      this.#enter('question');
      update(this.#headline, [questionText(batch.question.files)]);
      update(this.#remark, ['Replaced files stay as earlier versions. If you do not answer, both are kept.']);
      return;
    }
    const { text, style } = batchVerdict(batch);
    const name = isSingleFile(batch) ? [h('strong', {}, batch.files[0].path), ' '] : [];
    update(this.#headline, [...name, h('span', { class: this.#running ? null : style }, text)]);
    if (this.#running) {
      const progress = progressOf(batch);
      this.#enter('running');
      this.#bar.value = progress.share;
      update(this.#remark, [progress.text]);
    } else {
      this.#enter(style === 'bad' ? 'failed' : 'done');
      update(this.#remark, [closingRemark(batch)]);
    }
  }

  /** @param {'running' | 'question' | 'done' | 'failed'} phase */
  #enter(phase) {
    if (phase === this.#phase) return;
    this.#phase = phase;
    this.element.className = phase;
    this.#bar.hidden = phase !== 'running';
    // Announcements are off during the upload, or a screen reader would read out every change in the byte count.
    this.#remark.setAttribute('aria-live', phase === 'running' ? 'off' : 'polite');
    const hadFocus = this.#buttons.contains(document.activeElement);
    const buttons = this.#makeButtons();
    this.#buttons.replaceChildren(...buttons);
    if (hadFocus || (phase === 'question' && !document.activeElement?.matches('input'))) buttons[0].focus();
  }

  #makeButtons() {
    const { batch } = this;
    const cancel = button('Cancel', () => batch.cancel());
    if (batch.question) {
      const keepBoth = button('Keep both', () => batch.question?.answer('keep_both'), { class: 'primary' });
      return [keepBoth, button('Replace', () => batch.question?.answer('replace')), cancel];
    }
    if (this.#running) return [cancel];
    const dismiss = button('✕', () => this.#dismiss(), { class: 'quiet', 'aria-label': 'Dismiss' });
    const incomplete = batch.failure || batch.filesThatAre('failed', 'cancelled').length;
    return incomplete ? [button('Try again', () => this.run()), dismiss] : [dismiss];
  }

  #dismiss() {
    this.element.remove();
    dismissDone();
    byId('main')?.focus({ preventScroll: true });
  }
}

/**
 * Runs a batch, and shows it until it is dismissed.
 * @param {UploadBatch} batch
 */
export function startUpload(batch) {
  const line = new UploadLine(batch);
  dismissDone();
  byId('uploads')?.prepend(line.element);
  line.run();
}
