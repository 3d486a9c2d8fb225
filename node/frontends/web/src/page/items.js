// The items of a list in one order, which are fetched in pages as they are needed.

/** More than a screen holds. The daemon reads a chunk for each entry's date, so a small page comes sooner. */
export const PAGE_ITEMS = 100;
/** The daemon answers with 1,000 entries at most. */
const PAGES_PER_REQUEST = 10;

/**
 * @typedef {object} Item
 * @property {string} key Tells it from the others in its list, also across versions.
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
 * @property {boolean} [isInside] It is in the open folder.
 * @property {boolean} [isDeeper] It is in a folder further down. It cannot be selected.
 */

/** @typedef {{month: string | null, count: number}} MonthRun Neighbours of one month, which is written `2026-05`. */

export class Items {
  /** @type {MonthRun[]} From the first item on. None unless they are in the order taken. */
  months = [];
  /** @type {Item[]} Sparse. */
  #known = [];
  /** @type {Map<number, Promise<void>>} Requests by page number. */
  #requests = new Map();
  #fetchItems;

  /**
   * @param {number} count
   * @param {(offset: number, limit: number) => Item[] | Promise<Item[]>} fetchItems
   * @param {Item[]} first Whole pages from the start.
   */
  constructor(count, fetchItems, first) {
    /** Number of items without the deeper ones. */
    this.count = count;
    /** @type {Item[]} Search results that follow them. */
    this.deeper = [];
    this.#fetchItems = fetchItems;
    this.#known = first;
  }

  get total() {
    return this.count + this.deeper.length;
  }

  /** The items that have arrived, in order. */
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
   * Returns -1 for an item that has not arrived.
   * @param {string} key
   */
  indexOf(key) {
    return this.#known.findIndex((item) => item?.key === key);
  }

  /**
   * Fetches what is missing of a range, and returns the range without deeper items.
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
