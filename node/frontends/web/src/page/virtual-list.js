// A virtualised list or grid with keyboard navigation. Only the rows or tiles near the viewport exist in the DOM.
import { discard, monthHeading } from './cells.js';
import { notifyError } from './dialog.js';
import { GridLayout } from './grid-layout.js';
import { Items } from './items.js';
import { h } from './node.js';

/** @import { Item } from './items.js' */
/** @import { Place } from './places.js' */

const ROW_REM = 3.25;
const HEADING_REM = 2.6;
const MIN_TILE_PX = 160;
const MIN_COLUMNS = 3;
/** How far above and below the viewport cells are rendered. */
const SPARE_PX = 150;

const scroller = /** @type {HTMLElement} */ (document.getElementById('main'));

/**
 * @typedef {object} Painter
 * @property {(item: Item) => HTMLElement} create
 * @property {(cell: HTMLElement, item: Item) => void} refresh Called for each cell whenever the list is drawn.
 * @property {(items: Item[]) => void} onDrawn
 */

/** @param {Element} cell */
export const indexOfCell = (cell) => Number(cell.ariaPosInSet) - 1;

export class VirtualList {
  /** @type {HTMLElement} */
  element = h('ul', { 'aria-label': 'Files and folders' });
  items = new Items(0, () => [], []);
  /** The indices that were drawn last. The end is exclusive. */
  range = { start: 0, end: 0 };
  /**
   * The cells, keyed by their content, so that a new version of the list keeps its thumbnails and focus.
   * @type {Map<string, HTMLElement>}
   */
  #cells = new Map();
  #layout = new GridLayout(0, [], { columns: 1, cellHeight: 1, headingHeight: 0 });
  #isLoading = false;
  #place;
  #painter;

  /**
   * @param {Place} place
   * @param {Painter} painter
   * @param {AbortSignal} [signal] Aborted when the list closes.
   */
  constructor(place, painter, signal) {
    this.#place = place;
    this.#painter = painter;
    const observer = new ResizeObserver(() => this.draw());
    observer.observe(scroller);
    signal?.addEventListener('abort', () => observer.disconnect());
    scroller.addEventListener('scroll', () => {
      if (this.element.offsetHeight) place.scrollTop = scroller.scrollTop;
      this.draw();
    }, { signal });
    this.element.addEventListener('keydown', (event) => this.#onKey(event));
    this.element.addEventListener('focusin', () => {
      const cell = document.activeElement?.closest('li');
      if (cell) place.active = indexOfCell(cell);
      this.#setTabStops();
    });
  }

  /** @param {Items} items */
  show(items) {
    const place = this.#place;
    const control = this.#focusedControl();
    const moved = control ? items.indexOf(this.items.at(place.active)?.key ?? '') : -1;
    place.active = Math.max(0, moved < 0 ? Math.min(place.active, items.total - 1) : moved);
    this.items = items;
    this.draw();
    if (control) this.#focusActive(control);
  }

  /** Restores the saved scroll position. */
  resume() {
    this.#measure();
    scroller.scrollTop = this.#place.scrollTop;
    this.draw();
    if (document.activeElement === scroller) this.#focusActive('a');
  }

  /**
   * Scrolls an item's row to the top, just below its heading and the toolbar.
   * @param {number} index
   */
  scrollTo(index) {
    const heading = parseFloat(this.element.style.getPropertyValue('--heading-height'));
    const toolbar = this.element.closest('section')?.querySelector('.toolbar')?.clientHeight ?? 0;
    const start = this.element.getBoundingClientRect().top - scroller.getBoundingClientRect().top + scroller.scrollTop;
    scroller.scrollTop = index ? start + this.#layout.placeOf(index).top - heading - toolbar : 0;
    this.draw();
  }

  #measure() {
    const { style, clientWidth } = this.element;
    const isGrid = this.#place.layout === 'grid';
    const rem = parseFloat(getComputedStyle(document.documentElement).fontSize);
    const columns = isGrid ? Math.max(MIN_COLUMNS, Math.floor(clientWidth / MIN_TILE_PX)) : 1;
    const cellHeight = Math.round(isGrid ? clientWidth / columns : ROW_REM * rem);
    const headingHeight = Math.round(HEADING_REM * rem);
    const { total, months } = this.items;
    this.#layout = new GridLayout(total, isGrid ? months : [], { columns, cellHeight, headingHeight });
    style.setProperty('--columns', `${columns}`);
    style.setProperty('--cell-height', `${cellHeight}px`);
    style.setProperty('--heading-height', `${headingHeight}px`);
    style.height = `${this.#layout.height}px`;
  }

  draw() {
    if (!this.element.clientWidth) return;
    this.#measure();
    const { items } = this;
    const top = scroller.getBoundingClientRect().top - this.element.getBoundingClientRect().top;
    const bottom = top + scroller.clientHeight;
    const { start } = this.#layout.lineAt(top - SPARE_PX);
    const { end } = this.#layout.lineAt(bottom + SPARE_PX);
    this.range = { start, end };
    const indices = Array.from({ length: end - start }, (_, offset) => start + offset);
    const present = indices.flatMap((index) => items.at(index) ?? []);
    if (present.length < indices.length) this.#loadRange();
    // The focused cell stays in the DOM when it is scrolled out of view.
    const { active } = this.#place;
    if (!indices.includes(active)) {
      if (this.#focusedControl() && items.at(active)) indices.push(active);
      else if (top > 0 || !this.#place.scrollTop) this.#place.active = start;
    }
    this.#arrange(indices.sort((a, b) => a - b));
    this.#setTabStops();
    this.#painter.onDrawn(present);
  }

  /**
   * Fetches the visible range, one request at a time, so that dragging the scroll bar does not fetch every page on the
   * way.
   */
  #loadRange() {
    if (this.#isLoading) return;
    this.#isLoading = true;
    const { items } = this;
    items.load(this.range.start, this.range.end).finally(() => { this.#isLoading = false; }).then(
      () => requestAnimationFrame(() => this.draw()),
      (error) => (items === this.items ? notifyError(error) : this.draw()));
  }

  /** @param {number[]} indices In ascending order, because screen readers follow the order of the DOM. */
  #arrange(indices) {
    /** @type {Map<string, HTMLElement>} */
    const cells = new Map();
    for (const index of indices) {
      const { top, column } = this.#layout.placeOf(index);
      const month = this.#layout.sections.find(({ start }) => start === index)?.month;
      if (month) {
        const heading = this.#cells.get(month) ?? monthHeading(month);
        heading.style.top = `${top}px`;
        cells.set(month, heading);
      }
      const item = this.items.at(index);
      const shown = item && [this.#place.layout, item.href, item.cid, item.date, item.note, item.motion, item.seconds];
      const key = JSON.stringify(shown ?? index);
      const cell = this.#cells.get(key) ?? (item ? this.#painter.create(item) : h('li', { class: 'awaited' }));
      cell.ariaPosInSet = `${index + 1}`;
      cell.ariaSetSize = `${this.items.total}`;
      cell.style.top = `${top}px`;
      cell.style.left = `${(100 * column) / this.#layout.columns}%`;
      if (item) this.#painter.refresh(cell, item);
      cells.set(key, cell);
    }
    for (const [key, cell] of this.#cells) if (!cells.has(key)) discard(cell);
    this.#cells = cells;
    let next = this.element.firstElementChild;
    for (const cell of cells.values()) {
      if (cell === next) next = cell.nextElementSibling;
      else this.element.insertBefore(cell, next);
    }
  }

  /** Makes only the active cell reachable with Tab, which would otherwise have to step through the whole list. */
  #setTabStops() {
    for (const cell of this.#cells.values()) {
      const stop = indexOfCell(cell) === this.#place.active ? '0' : '-1';
      for (const control of cell.querySelectorAll(`:is(a, input, button):not([tabindex="${stop}"])`)) {
        control.setAttribute('tabindex', stop);
      }
    }
  }

  /** Returns the tag name of the focused control, if the focus is inside the list. */
  #focusedControl() {
    return this.element.contains(document.activeElement) ? document.activeElement?.localName : undefined;
  }

  /** @param {string} tag */
  #focusActive(tag) {
    const cell = this.element.querySelector(`[aria-posinset="${this.#place.active + 1}"]`);
    const control = cell?.querySelector(tag) ?? cell?.querySelector('a');
    if (control instanceof HTMLElement) control.focus({ preventScroll: true });
    return cell;
  }

  /** @param {KeyboardEvent} event */
  async #onKey(event) {
    const { items } = this;
    const { active } = this.#place;
    const { columns, cellHeight } = this.#layout;
    const screen = Math.max(1, Math.floor(scroller.clientHeight / cellHeight) - 2);
    const sideways = columns > 1 ? 1 : 0;
    const lines = { ArrowDown: 1, ArrowUp: -1, PageDown: screen, PageUp: -screen }[event.key];
    const step = { ArrowRight: sideways, ArrowLeft: -sideways, End: items.total, Home: -items.total }[event.key] ?? 0;
    if (!(lines || step) || event.altKey || event.metaKey) return;
    event.preventDefault();
    const index = Math.max(0, Math.min(items.total - 1, lines ? this.#layout.below(active, lines) : active + step));
    await items.load(index, index + 1).catch(notifyError);
    const control = this.#focusedControl();
    if (!control) return;
    this.#place.active = index;
    this.draw();
    this.#focusActive(control)?.scrollIntoView({ block: 'nearest' });
  }
}
