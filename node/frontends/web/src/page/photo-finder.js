// The search field and the year selector of the Photos view.
import { TYPING_PAUSE_MS } from './deep-search.js';
import { h, update } from './node.js';

const MONTH = new Intl.DateTimeFormat(undefined, { month: 'long', timeZone: 'UTC' });
/** The month names in the browser's language, because users type a month as the headings show it. */
const MONTH_NAMES = Array.from({ length: 12 }, (_, month) => MONTH.format(Date.UTC(2000, month))).join();

export class PhotoFinder {
  /** @type {HTMLSelectElement} */
  #years = h('select', { 'aria-label': 'Jump to a year' });
  /** @type {Map<string, number>} The index of each year's newest photo. */
  #starts = new Map();
  #place;

  /**
   * @param {import('./places.js').Place} place
   * @param {() => void} onSearch
   * @param {(index: number) => void} onJump
   */
  constructor(place, onSearch, onJump) {
    this.#place = place;
    const attributes = { type: 'search', placeholder: 'Folder, name or month', 'aria-label': 'Search the photos' };
    const search = h('input', { ...attributes, value: place.search });
    let timer = 0;
    search.addEventListener('input', () => {
      place.search = search.value.trim();
      clearTimeout(timer);
      timer = setTimeout(onSearch, TYPING_PAUSE_MS);
    });
    this.#years.addEventListener('change', () => onJump(this.#starts.get(this.#years.value) ?? 0));
    // Resets the selector, so that the same year can be chosen again after scrolling away.
    for (const event of ['pointerdown', 'blur']) this.#years.addEventListener(event, () => { this.#years.value = ''; });
    /** @type {HTMLElement} */
    this.element = h('div', { class: 'finder' }, search, this.#years);
  }

  /** Returns the query parameters that every page request for the same list must include. */
  query() {
    return { search: this.#place.search, month_names: MONTH_NAMES, distinct: 'true' };
  }

  /** @param {import('./items.js').MonthRun[]} months */
  showYears(months) {
    this.#starts.clear();
    let start = 0;
    for (const { month, count } of months) {
      const year = month?.slice(0, -3);
      if (year && !this.#starts.has(year)) this.#starts.set(year, start);
      start += count;
    }
    const years = [...this.#starts.keys()].map((year) => h('option', {}, year));
    const chosen = this.#years.value;
    update(this.#years, [h('option', { value: '' }, 'Year'), ...years]);
    // `update` moves the options, which selects the last one, so the selection is restored.
    this.#years.value = this.#starts.has(chosen) ? chosen : '';
    this.#years.hidden = years.length < 2;
  }
}
