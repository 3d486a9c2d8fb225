// A list of files with its controls: search, order, rows or grid, and selection.
import { periodOf, row, tile } from './cells.js';
import { glyphButton, menuButton } from './controls.js';
import { h, update } from './node.js';
import { ItemSelection } from './selection.js';
import { VirtualList } from './virtual-list.js';

/** @import { Actions } from './controls.js' */
/** @import { Item, Items } from './items.js' */
/** @import { Place } from './places.js' */

const ORDERS = [
  { label: 'Name, A to Z', sort: 'name', descending: false },
  { label: 'Name, Z to A', sort: 'name', descending: true },
  { label: 'Modified, newest first', sort: 'date', descending: true },
  { label: 'Modified, oldest first', sort: 'date', descending: false },
  { label: 'Taken, newest first', sort: 'taken', descending: true },
  { label: 'Taken, oldest first', sort: 'taken', descending: false },
  { label: 'Largest first', sort: 'size', descending: true },
  { label: 'Smallest first', sort: 'size', descending: false },
];

/**
 * @typedef {object} ListingOptions
 * @property {Place} place
 * @property {string} searchLabel
 * @property {() => void} onChange Called when the search or the sort order in `place` has changed.
 * @property {(items: Item[]) => Actions} selectionActions
 * @property {(item: Item) => Actions | Promise<Actions>} menuActions
 * @property {(item: Item) => HTMLElement} [stateOf] Returns an element to show below a row's name.
 * @property {AbortSignal} [signal] Aborted when the listing closes.
 */

export class Listing {
  hasPictures = false;
  /** @type {HTMLElement} */
  count = h('p', { class: 'tally', role: 'status' });
  /** @type {HTMLElement} A container for hints, shown above the items. */
  advice = h('div');
  #blank = h('div', { class: 'blank', hidden: true });
  #period = h('strong', { class: 'period' });
  #columns = ['name', 'date', 'size'].map((sort) => h('button', { class: sort, onclick: () => this.#sortBy(sort) }));
  #layouts = {
    rows: glyphButton('rows', 'Show as list', () => this.#arrange({ layout: 'rows' })),
    grid: glyphButton('grid', 'Show as grid', () => this.#arrange({ layout: 'grid' })),
  };
  #sheet;
  #options;

  /** @param {ListingOptions} options */
  constructor(options) {
    const { place, searchLabel } = options;
    this.#options = options;
    /** @type {VirtualList} */
    this.list = new VirtualList(place, {
      create: (item) => this.#createCell(item),
      refresh: (cell, item) => {
        const box = cell.querySelector('input');
        if (box) box.checked = this.selection.has(item);
      },
      onDrawn: (items) => this.#showPeriod(items),
    }, options.signal);
    /** @type {ItemSelection} */
    this.selection = new ItemSelection(this.list, options.selectionActions);
    /** @type {HTMLInputElement} */
    this.search = h('input', { type: 'search', placeholder: searchLabel, 'aria-label': searchLabel });
    this.search.value = place.search;
    this.search.addEventListener('input', () => {
      place.search = this.search.value.trim();
      this.selection.clear();
      options.onChange();
    });
    const all = h('label', { class: 'check' }, this.selection.all);
    const [name, ...facts] = this.#columns;
    const machine = h('span', { class: 'publisher' }, 'Machine');
    const head = h('div', { class: 'columns' }, all, name, machine, facts, this.#period);
    const sorter = menuButton('Sort', () => this.#orderButtons(), 'sort');
    const controls = h('div', { class: 'finder' }, this.search, this.count, sorter, Object.values(this.#layouts));
    this.#sheet = h('div', { class: 'sheet', hidden: true }, head, this.list.element);
    /** @type {HTMLElement} */
    this.element = h('div', {}, controls, this.advice, this.#sheet, this.#blank, this.selection.bar);
  }

  /**
   * @param {Items} items
   * @param {string} summary
   * @param {(Node | string)[]} blank Shown if there are no items.
   */
  show(items, summary, blank) {
    const { layout } = this.#options.place;
    for (const [name, button] of Object.entries(this.#layouts)) {
      button.ariaPressed = String(name === layout);
      button.hidden = !this.hasPictures && layout === 'rows';
    }
    this.#labelColumns();
    this.#sheet.dataset.layout = layout;
    this.#sheet.hidden = false;
    this.#blank.hidden = items.total > 0;
    this.#blank.replaceChildren(...(items.total ? [] : blank));
    update(this.count, [summary]);
    this.list.show(items);
    this.selection.revise();
    // The sheet is hidden last, because a hidden list is not redrawn and would keep its old cells.
    this.#sheet.hidden = !items.total;
  }

  #labelColumns() {
    const { sort, descending } = this.#options.place;
    const titles = ['Name', sort === 'taken' ? 'Taken' : 'Modified', 'Size'];
    for (const [index, button] of this.#columns.entries()) {
      const isSorted = button.className === (sort === 'taken' ? 'date' : sort);
      const direction = descending ? 'descending' : 'ascending';
      button.textContent = titles[index];
      button.dataset.sorted = isSorted ? direction : '';
      button.ariaLabel = isSorted ? `${titles[index]}, sorted ${direction}` : `Sort by ${titles[index]}`;
    }
  }

  /** @param {Item} item */
  #createCell(item) {
    const { place, menuActions, stateOf } = this.#options;
    if (place.layout === 'grid') return tile(item);
    if (item.isDeeper) return row(item, null);
    return row(item, menuButton(`Actions for ${item.name}`, () => menuActions(item)), stateOf?.(item));
  }

  /** @param {Item[]} items The items on the screen. */
  #showPeriod(items) {
    if (this.#options.place.layout === 'grid') update(this.#period, [periodOf(items)]);
  }

  #orderButtons() {
    const { place } = this.#options;
    return ORDERS.filter(({ sort }) => this.hasPictures || sort !== 'taken').map(({ label, ...order }) => h('button', {
      role: 'menuitemradio',
      'aria-checked': String(order.sort === place.sort && order.descending === place.descending),
      onclick: () => this.#arrange(order),
    }, label));
  }

  /** @param {string} column */
  #sortBy(column) {
    const { place } = this.#options;
    const sort = column === 'date' && place.sort === 'taken' ? 'taken' : column;
    this.#arrange({ sort, descending: sort === place.sort ? !place.descending : sort !== 'name' });
  }

  /** @param {Partial<Place>} change */
  #arrange(change) {
    // Changing the layout clears the selection, because a Live Photo is one tile but two rows.
    if (change.layout) this.selection.clear();
    Object.assign(this.#options.place, change, { isChosen: true, scrollTop: 0, active: 0 });
    this.#sheet.dataset.layout = this.#options.place.layout;
    this.list.resume();
    this.#options.onChange();
  }
}
