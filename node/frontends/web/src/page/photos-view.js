// The Photos view: the pictures and videos of all stored folders, newest first.
import { addPhotosButton } from './add-menu.js';
import { discard, periodOf, tile } from './cells.js';
import { actionButton } from './dialog.js';
import { typeIcon } from './file-types.js';
import { Items, PAGE_ITEMS } from './items.js';
import { contentUrl, errorText, get, h, update } from './node.js';
import { PhotoFinder } from './photo-finder.js';
import { installAdvice, photoCount } from './photo-texts.js';
import { placeAt } from './places.js';
import { address, currentRoute } from './route.js';
import { browse, refusalOf } from './stored.js';
import { findEntry } from './versions.js';
import { showViewer } from './viewer.js';
import { VirtualList } from './virtual-list.js';

/** @import { Item, MonthRun } from './items.js' */

/**
 * @typedef {object} Photo
 * @property {string} reference
 * @property {string[]} path
 * @property {string} publisher
 * @property {string} cid
 * @property {number} size
 * @property {string | null} date
 * @property {boolean} video
 * @property {number | null} seconds
 * @property {string | null} motion
 */

/**
 * @typedef {object} PhotosPage
 * @property {number} total
 * @property {number} videos
 * @property {boolean} reading
 * @property {boolean} incomplete
 * @property {string[]} install
 * @property {MonthRun[]} months
 * @property {number | null} index
 * @property {Photo[]} entries
 */

/** The polling interval while the daemon is still scanning for photos. */
const READING_PAUSE_MS = 500;
const INCOMPLETE = 'Some photos may be missing here: a folder could not be read, or there are too many. Look in Files.';

const section = /** @type {HTMLElement} */ (document.getElementById('photos'));
section.querySelector('.toolbar')?.append(addPhotosButton());

/**
 * @param {Record<string, string | number>} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<PhotosPage>}
 */
async function fetchPage(query, signal) {
  const [page] = await get('photos', query, signal);
  return page;
}

/**
 * Converts a photo to a list item. All URLs use the name and path, because a limited login cannot read by CID.
 * @param {Photo} photo
 * @returns {Item}
 */
function itemOf(photo) {
  const { reference, path, cid } = photo;
  return {
    ...photo,
    key: reference,
    name: path[path.length - 1],
    kind: 'file',
    note: `in ${path.slice(0, -1).join(' / ')}`,
    href: `#photos?${new URLSearchParams({ photo: reference })}`,
    thumbnail: contentUrl(reference, { v: cid }).replace('/content/', '/thumbnail/'),
    original: contentUrl(reference),
    inViewer: true,
    isDeeper: true,
  };
}

class PhotosView {
  isAlbum = true;
  #closed = new AbortController();
  #count = h('p', { class: 'muted', role: 'status' }, 'Loading …');
  #period = h('strong', { class: 'period' });
  #advice = h('div');
  #blank = h('div', { class: 'blank', hidden: true }, typeIcon({ name: '.jpg', kind: 'file' }),
    h('strong', {}, 'There are no photos yet.'),
    'Pictures and videos appear here when you add them to a folder in Files.');
  #place = placeAt('#photos', { layout: 'grid' });
  #finder = new PhotoFinder(this.#place, () => this.reload(), (index) => this.list.scrollTo(index));
  /** The query of the list that is currently displayed. */
  #query = this.#finder.query();
  #isShown = false;
  #isLoading = false;
  #isStale = false;
  #element;

  constructor() {
    this.list = new VirtualList(this.#place, {
      create: tile,
      refresh: () => {},
      onDrawn: (items) => update(this.#period, [periodOf(items)]),
    }, this.#closed.signal);
    this.list.element.ariaLabel = 'Pictures and videos';
    const sheet = h('div', { class: 'sheet', 'data-layout': 'grid' }, this.list.element);
    this.#element = h('div', {}, this.#count, this.#advice, sheet, this.#blank);
    section.querySelector('.title')?.after(this.#finder.element, this.#period);
    section.append(this.#element);
  }

  close() {
    this.#closed.abort();
    showViewer();
    this.#period.remove();
    this.#finder.element.remove();
    discard(this.#element);
  }

  /** Opens or closes the viewer to match the URL. */
  followAddress() {
    if (this.#isShown) showViewer(this);
  }

  /**
   * Reloads the list, one request at a time. If each reload aborted the previous one, nothing would be shown during an
   * upload.
   */
  async reload() {
    this.#isStale = true;
    if (this.#isLoading) return;
    this.#isLoading = true;
    while (this.#isStale && !this.#closed.signal.aborted) {
      this.#isStale = false;
      await this.#load().catch((error) => {
        this.#count.textContent = '';
        this.#advice.replaceChildren(errorText(error), actionButton('Try again', () => this.reload()));
      });
    }
    this.#isLoading = false;
  }

  async #load() {
    const { signal } = this.#closed;
    const query = this.#finder.query();
    const page = await fetchPage({ ...query, limit: PAGE_ITEMS }, signal);
    const isNewSearch = query.search !== this.#query.search;
    // The daemon scans a new version from the start. Partial results are ignored if they would shrink the visible list.
    if (isNewSearch || !page.reading || page.total >= this.list.items.count) {
      /** @type {(offset: number, limit: number) => Promise<Item[]>} */
      const more = async (offset, limit) => (await fetchPage({ ...query, offset, limit })).entries.map(itemOf);
      const items = new Items(page.total, more, page.entries.map(itemOf));
      items.months = page.months;
      if (!isNewSearch) await items.load(this.list.range.start, this.list.range.end, signal);
      signal.throwIfAborted();
      this.#query = query;
      this.#render(items, page);
      if (isNewSearch) this.list.scrollTo(0);
    }
    if (page.reading) {
      await new Promise((resolve) => { setTimeout(resolve, READING_PAUSE_MS); });
      this.#isStale = true;
    }
  }

  /**
   * @param {Items} items
   * @param {PhotosPage} page
   */
  #render(items, { total, videos, reading, incomplete, install }) {
    const { search } = this.#query;
    const found = total || !search ? photoCount(total - videos, videos) : `No photo matches “${search}”`;
    const summary = [found, reading && 'scanning folders …'];
    update(this.#count, [summary.filter(Boolean).join(', ')]);
    const advice = installAdvice(install);
    if (incomplete) advice.push(h('p', { class: 'photo-advice' }, INCOMPLETE));
    update(this.#advice, advice);
    this.#blank.hidden = total > 0 || reading || Boolean(search);
    this.#finder.showYears(items.months);
    this.list.show(items);
    if (!this.#isShown) this.list.resume();
    this.#isShown = true;
    this.followAddress();
  }

  /** @param {string} key */
  async indexOf(key) {
    const known = this.list.items.indexOf(key);
    if (known >= 0) return known;
    return (await fetchPage({ ...this.#query, find: key, limit: 0 })).index ?? -1;
  }

  /** @param {Item} item */
  async locate(item) {
    const { path, publisher } = /** @type {Item & Photo} */ (item);
    const [name, ...inside] = path;
    const query = new URLSearchParams({ machine: publisher.slice(-8) }).toString();
    const namesakes = (await get('ls')).filter((line) => line.name === name);
    const entry = await findEntry({ path: [name], query }, namesakes);
    const found = entry && await browse([entry.source, ...inside].join('/'), { limit: 0 });
    // Actions must never apply to a file other than the one on the screen.
    if (found?.cid !== item.cid) throw new Error(`${item.name} has changed. Look for it in Files.`);
    return {
      stored: { entry, inside, item, refusal: refusalOf(entry, found.refusal) },
      page: address(path, query),
      folder: address(path.slice(0, -1), query),
    };
  }
}

/** @type {PhotosView | undefined} */
let view;

/** Shows the view, or updates it after the catalogue or the URL has changed. */
export function reloadPhotos() {
  view ??= new PhotosView();
  view.followAddress();
  return view.reload();
}

addEventListener('hashchange', () => {
  if (currentRoute().view === 'photos') return;
  view?.close();
  view = undefined;
});
