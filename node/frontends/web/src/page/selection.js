// Tracks the selected items of a list, and shows the action bar for them.
import { glyphButton, offered } from './controls.js';
import { notifyError } from './dialog.js';
import { h, itemsText } from './node.js';
import { indexOfCell } from './virtual-list.js';

/** @import { Actions } from './controls.js' */
/** @import { Item } from './items.js' */
/** @import { VirtualList } from './virtual-list.js' */

export class ItemSelection {
  /** @type {HTMLInputElement} */
  all = h('input', { type: 'checkbox', 'aria-label': 'Select all' });
  /** @type {HTMLElement} */
  bar = h('div', { class: 'selection', role: 'group', 'aria-label': 'Selection', hidden: true });
  /** @type {Map<string, Item>} */
  #chosen = new Map();
  #count = h('span', { role: 'status' });
  #buttons = h('div', { class: 'buttons' });
  #loading = new AbortController();
  /** @type {number | undefined} The index at which a Shift-click range begins. */
  #anchor;
  #list;
  #actionsFor;

  /**
   * @param {VirtualList} list
   * @param {(items: Item[]) => Actions} actionsFor Returns the buttons for a selection. A button's `aria-keyshortcuts`
   *   attribute sets its keyboard shortcut.
   */
  constructor(list, actionsFor) {
    this.#list = list;
    this.#actionsFor = actionsFor;
    const clear = glyphButton('close', 'Clear the selection', () => this.clear());
    this.bar.append(clear, this.#count, this.#buttons);
    this.all.addEventListener('change', () => (this.all.checked ? this.#set(0, Infinity, true) : this.clear()));
    list.element.addEventListener('click', (event) => this.#onClick(event));
    for (const part of [list.element, this.bar, this.all]) part.addEventListener('keydown', (key) => this.#onKey(key));
  }

  /** @param {Item} item */
  has(item) {
    return this.#chosen.has(item.key);
  }

  clear() {
    this.#loading.abort();
    this.#chosen.clear();
    this.#anchor = undefined;
    if (this.bar.contains(document.activeElement)) this.all.focus({ preventScroll: true });
    this.#render();
  }

  /** Updates the selection for a new version of the list, which may lack some of the selected items. */
  async revise() {
    if (!this.#chosen.size) return;
    const { items } = this.#list;
    const remaining = () => items.loaded.filter((item) => this.has(item));
    // An item that is not among those loaded may only be further down.
    if (remaining().length < this.#chosen.size && items.loaded.length < items.count) {
      await items.load(0, Infinity).catch(notifyError);
      if (items !== this.#list.items || items.loaded.length < items.count) return;
    }
    const gone = new Map(this.#chosen);
    this.#chosen = new Map(remaining().map((item) => [item.key, item]));
    for (const key of this.#chosen.keys()) gone.delete(key);
    this.#render();
    const names = [...gone.values()].map(({ name }) => name);
    if (names.length && this.#chosen.size) this.#count.append(` (${itemsText(names)} no longer here)`);
  }

  /**
   * @param {number} start
   * @param {number} end Exclusive.
   * @param {boolean} isSelected
   */
  async #set(start, end, isSelected) {
    this.#loading.abort();
    this.#loading = new AbortController();
    const { signal } = this.#loading;
    this.bar.hidden = false;
    this.#count.textContent = 'Selecting …';
    this.#buttons.replaceChildren();
    const items = await this.#list.items.load(start, end, signal).catch(notifyError);
    if (signal.aborted) return;
    for (const item of items ?? []) {
      if (isSelected) this.#chosen.set(item.key, item);
      else this.#chosen.delete(item.key);
    }
    this.#render();
  }

  #render() {
    const { size } = this.#chosen;
    const focused = [...this.#buttons.children].indexOf(document.activeElement);
    this.all.checked = size > 0 && size >= this.#list.items.count;
    this.all.indeterminate = size > 0 && !this.all.checked;
    this.bar.hidden = !size;
    this.#count.textContent = `${size.toLocaleString()} selected`;
    this.#buttons.replaceChildren(...(size ? offered(this.#actionsFor([...this.#chosen.values()])) : []));
    this.#buttons.children[focused]?.focus();
    this.#list.element.classList.toggle('selecting', size > 0);
    this.#list.draw();
  }

  /**
   * @param {Element} cell
   * @param {boolean} isRange
   */
  #toggle(cell, isRange) {
    const index = indexOfCell(cell);
    const item = this.#list.items.at(index);
    const from = isRange ? this.#anchor ?? index : index;
    this.#anchor = index;
    if (item) this.#set(Math.min(from, index), Math.max(from, index) + 1, !this.has(item));
  }

  /** @param {MouseEvent} event */
  #onClick(event) {
    const target = /** @type {Element} */ (event.target);
    const cell = target.closest('li');
    if (!cell) return;
    // Once a picture is selected, a click anywhere on a tile toggles it. Enter, whose click event has a `detail` of 0,
    // still opens the tile.
    const isPicking = this.#chosen.size > 0 && cell.matches('.tile') && event.detail > 0;
    if (target.matches('input')) {
      this.#toggle(cell, event.shiftKey);
    } else if (target.closest('a') && (event.shiftKey || isPicking)) {
      event.preventDefault();
      this.#toggle(cell, event.shiftKey);
    } else if (target === cell) {
      cell.querySelector('a')?.click();
    }
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const cell = /** @type {Element} */ (event.target).closest('li > a')?.parentElement;
    const button = [...this.#buttons.children].find(({ ariaKeyShortcuts }) => ariaKeyShortcuts === event.key);
    if (event.key === ' ' && cell) this.#toggle(cell, event.shiftKey);
    else if (event.key === 'a' && (event.ctrlKey || event.metaKey)) this.#set(0, Infinity, true);
    else if (event.key === 'Escape') this.clear();
    else if (button) button.click();
    else return;
    event.preventDefault();
  }
}
