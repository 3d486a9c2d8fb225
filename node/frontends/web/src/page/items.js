// The items of a sorted list, which are fetched page by page on demand.

/** Items per page: more than fit on a screen, but few, because the daemon reads a chunk to get each entry's date. */
export const PAGE_ITEMS = 100;
/** The daemon returns at most 1,000 entries per request. */
const PAGES_PER_REQUEST = 10;

/**
 * @typedef {object} Item
 * @property {string} key Identifies the item within its list, and stays the same across versions.
 * @property {string} name
 * @property {string} kind
 * @property {string} cid
 * @property {number} size
 * @property {string} href
 * @property {string | null} [date]
 * @property {string} [note] A small line below the name.
 * @property {boolean} [hasConflict]
 * @property {string} [machine]
 * @property {string} [thumbnail] Address of its thumbnail, without the size.
 * @property {string} [original] Address of the file itself.
 * @property {boolean} [video]
 * @property {number | null} [seconds] The length of a video.
 * @property {string | null} [motion] The name of a Live Photo's video.
 * @property {boolean} [inViewer] Whether it opens in the viewer.
 * @property {boolean} [isInside] Whether it is a direct child of the open folder.
 * @property {boolean} [isDeeper] Whether it is in a subfolder, in which case it cannot be selected.
 */

/**
 * Consecutive items from one month, which has the format `2026-05`.
 * @typedef {{month: string | null, count: number}} MonthRun
 */

export class Items {
  /** @type {MonthRun[]} The months in list order. Empty unless the items are sorted by date taken. */
  months = [];
  /** @type {Item[]} A sparse array of the items that have been fetched. */
  #known = [];
  /** @type {Map<number, Promise<void>>} Requests by page number. */
  #requests = new Map();
  #fetchItems;

  /**
   * @param {number} count
   * @param {(offset: number, limit: number) => Item[] | Promise<Item[]>} fetchItems
   * @param {Item[]} first The items of the first pages, which must be complete pages.
   */
  constructor(count, fetchItems, first) {
    /** The number of items, excluding `deeper`. */
    this.count = count;
    /** @type {Item[]} Search results from subfolders, which are listed after the other items. */
    this.deeper = [];
    this.#fetchItems = fetchItems;
    this.#known = first;
  }

  get total() {
    return this.count + this.deeper.length;
  }

  /** The items that have been fetched, in order. */
  get loaded() {
    return Object.values(this.#known);
  }

  /**
   * @param {number} index
   * @returns {Item | undefined}
   */
  at(index) {
    return index < this.count ? this.#known[index] : this.deeper[index - this.count];
  }

  /**
   * Returns the index of the item with this key, or -1 if it has not been fetched.
   * @param {string} key
   */
  indexOf(key) {
    return this.#known.findIndex((item) => item?.key === key);
  }

  /**
   * Fetches the missing items of a range, and returns the range's items, excluding `deeper`.
   * @param {number} start
   * @param {number} end Exclusive.
   * @param {AbortSignal} [signal]
   */
  async load(start, end, signal) {
    const endPage = Math.ceil(Math.min(end, this.count) / PAGE_ITEMS);
    for (let page = Math.floor(start / PAGE_ITEMS); page < endPage && !signal?.aborted; page += 1) {
      if (this.#known[page * PAGE_ITEMS]) continue;
      if (!this.#requests.has(page)) {
        const request = this.#request(page, Math.min(endPage - page, PAGES_PER_REQUEST));
        this.#requests.set(page, request.finally(() => this.#requests.delete(page)));
      }
      await this.#requests.get(page);
    }
    return this.#known.slice(start, end);
  }

  /**
   * @param {number} page
   * @param {number} pages
   */
  async #request(page, pages) {
    const offset = page * PAGE_ITEMS;
    const items = await this.#fetchItems(offset, pages * PAGE_ITEMS);
    for (const [index, item] of items.entries()) this.#known[offset + index] = item;
  }
}
