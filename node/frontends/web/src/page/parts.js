// Shared UI components for the views other than Files: rows, long lists, and elements that load their content
// asynchronously.
import { errorText, h, machineName, update } from './node.js';

/** @typedef {Node | string | null} Child */

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {import('./reports.js').Peer[]} peers */
export const peerNames = (peers) => peers.map((peer) => machineName(peer.peer_id, peer.label)).join(', ');

/** @param {string} text A message from the daemon, with commands in backticks. */
export const withCode = (text) => text.split('`').map((part, index) => (index % 2 ? h('code', {}, part) : part));

/** @param {...(Child | Child[])} content */
export const note = (...content) => h('div', { class: 'record-note' }, ...content);

/**
 * @param {string} title
 * @param {string} text
 */
export const blankState = (title, text) => h('div', { class: 'blank' }, h('strong', {}, title), h('p', {}, text));

/**
 * Returns a row for a list of class `records`. `key` identifies what the row's buttons act on. `update` does not
 * compare event listeners, so it would otherwise keep a row that looks the same but acts on something else.
 * @param {{ key?: string, symbol?: Child | Child[], text: Child[], actions?: Child[], attention?: boolean }} row
 * @returns {HTMLElement}
 */
export function record({ key, symbol, text, actions = [], attention }) {
  return h('li', { 'data-key': key, class: attention && 'needs-attention' },
    h('div', { class: 'record-main' }, symbol, h('div', { class: 'record-text' }, text)),
    h('div', { class: 'record-actions' }, actions));
}

/**
 * Returns a list that renders its first rows, and more each time the user presses "Show more".
 * @template T
 * @param {T[]} items
 * @param {(item: T) => HTMLElement} row
 * @param {{ shown: number }} extent The number of rows shown. It is updated in place, so that a redrawn list keeps its
 *   length.
 * @returns {HTMLElement}
 */
export function longList(items, row, extent, style = 'records') {
  const list = h('ul', { class: style });
  const more = h('button', { type: 'button', class: 'show-more' });
  const fill = () => {
    const rows = items.slice(list.children.length, extent.shown).map(row);
    list.append(...rows);
    more.hidden = items.length <= extent.shown;
    more.textContent = more.hidden ? '' : `Show more (${items.length - extent.shown})`;
    return rows;
  };
  more.addEventListener('click', () => {
    extent.shown *= 3;
    const [first] = fill();
    first.tabIndex = -1;
    first.focus();
  });
  fill();
  return h('div', {}, list, more);
}

/**
 * Like `update`, but if a focused button is replaced, the focus moves to the button at the same position.
 * @param {Element} element
 * @param {Child[]} children
 */
export function redraw(element, children) {
  const buttons = () => [...element.querySelectorAll('button')];
  const before = buttons();
  const place = before.findIndex((button) => button === document.activeElement);
  update(element, children.filter(Boolean));
  // If the number of buttons has changed, the button at that position may do something else, so it is not focused.
  if (place >= 0 && buttons().length === before.length) buttons()[place]?.focus({ preventScroll: true });
}

/**
 * Returns an element that shows a loading message, and then the result or error of `content`.
 * @param {Promise<Child[]>} content
 * @returns {HTMLElement}
 */
export function awaited(content, waiting = 'Loading …') {
  const element = h('div', {}, note(waiting));
  content.catch((error) => [errorText(error)]).then((children) => redraw(element, children));
  return element;
}

/**
 * Returns a function that reloads the content of `element`. Calls during a load are coalesced into one more load.
 * @param {HTMLElement} element
 * @param {() => Promise<Child[]>} load
 */
export function reloader(element, load) {
  let isLoading = false;
  let isStale = false;
  /** @param {Error} error */
  const failure = (error) => [errorText(error), h('button', { type: 'button', onclick: reload }, 'Try again')];
  async function reload() {
    isStale = true;
    if (isLoading) return;
    isLoading = true;
    if (!element.hasChildNodes()) element.append(note('Loading …'));
    while (isStale) {
      isStale = false;
      redraw(element, await load().catch(failure));
    }
    isLoading = false;
  }
  return reload;
}

/**
 * Opens an informational dialog, which has only a Close button.
 * @param {string} title
 * @param {...Child} content
 * @returns {HTMLDialogElement}
 */
export function showDialog(title, ...content) {
  const close = h('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
  const dialog = h('dialog', { 'aria-label': title, class: 'roomy', onclose: () => dialog.remove() },
    h('h2', {}, title), content, h('div', { class: 'actions' }, close));
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}
