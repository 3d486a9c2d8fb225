// Shows the contents of the open folder in the chosen order, and reloads them when the folder has a new version.
import { TYPING_PAUSE_MS, searchDeep } from './deep-search.js';
import { actionButton } from './dialog.js';
import { downloadAction, downloadZip, editActions, eraseAction, shareAction } from './file-actions.js';
import { sizeText, typeIcon, typeOf } from './file-types.js';
import { photosAction } from './hide-photos.js';
import { Items, PAGE_ITEMS } from './items.js';
import { Listing } from './listing.js';
import { filesOf } from './live-photo.js';
import { contentUrl, errorText, h, plural, update } from './node.js';
import { installAdvice, photoCount } from './photo-texts.js';
import { placeAt } from './places.js';
import { address, photoAddress } from './route.js';
import { browse, childOf, contentReference, exactReference, nameOf, thumbnailUrl } from './stored.js';
import { showViewer } from './viewer.js';

/** @import { Item, MonthRun } from './items.js' */
/** @import { Browsed, Child, Stored } from './stored.js' */
/** @typedef {Browsed & {videos: number, install: string[], months: MonthRun[]}} FolderPage */
/** @typedef {{path: string[], query: string}} Route */

/** The polling interval while the daemon is still reading the dates on which pictures were taken. */
const DATING_PAUSE_MS = 500;

/**
 * Returns the query for the first page of the folder at an address.
 * @param {Route} route
 */
export function firstPageQuery({ path, query }) {
  const { sort, descending, search, layout } = placeAt(address(path, query));
  return { sort, descending, ...(search && { search }), live: layout === 'grid', limit: PAGE_ITEMS };
}

export class FolderView {
  /** Whether the folder has nothing but pictures and videos. */
  isAlbum = false;
  #loading = new AbortController();
  #isShown = false;
  #photoCount = '';
  #route;
  #place;
  #listing;

  /**
   * @param {Route} route
   * @param {Stored} folder
   * @param {AbortSignal} signal Aborted when the view closes.
   */
  constructor(route, folder, signal) {
    this.folder = folder;
    this.#route = route;
    this.#place = placeAt(address(route.path, route.query));
    this.#listing = new Listing({
      place: this.#place,
      signal,
      searchLabel: 'Search this folder',
      onChange: () => {
        this.#listing.count.textContent = 'Loading …';
        this.#reloadIn(this.#place.search ? TYPING_PAUSE_MS : 0);
      },
      selectionActions: (items) => this.#selectionActions(items),
      menuActions: (item) => this.#menuActions(item),
    });
    this.#listing.selection.bar.id = 'edit';
    this.#listing.count.textContent = 'Loading …';
    this.element = this.#listing.element;
    this.list = this.#listing.list;
    signal.addEventListener('abort', () => this.#loading.abort());
  }

  /**
   * @param {Stored} folder
   * @param {Browsed} [answer] The response to the current `firstPageQuery`, if it has already been fetched.
   */
  async show(folder, answer) {
    this.folder = folder;
    const signal = this.#supersede();
    try {
      const isUsable = answer && !this.#chooseLayout(/** @type {FolderPage} */ (answer));
      await this.#load(signal, isUsable ? answer : undefined);
    } catch (error) {
      if (signal.aborted) return;
      const retry = actionButton('Try again', () => this.show(this.folder));
      this.#listing.show(new Items(0, () => [], []), '', [errorText(error), retry]);
    }
  }

  /**
   * Returns the address of an item's own page.
   * @param {string[]} inside
   */
  addressOf(...inside) {
    return address([...this.#route.path, ...inside], this.#route.query);
  }

  /**
   * Returns the index of a name in the current sort order, or -1.
   * @param {string} name
   */
  async indexOf(name) {
    const known = this.list.items.indexOf(name);
    if (known >= 0) return known;
    const query = { ...firstPageQuery(this.#route), find: name, limit: 0 };
    return (await browse(exactReference(this.folder), query)).index ?? -1;
  }

  /** @param {Item} item */
  locate(item) {
    return { stored: childOf(this.folder, item), page: this.addressOf(item.name) };
  }

  #supersede() {
    this.#loading.abort();
    this.#loading = new AbortController();
    return this.#loading.signal;
  }

  /** @param {number} milliseconds */
  #reloadIn(milliseconds) {
    const signal = this.#supersede();
    setTimeout(() => signal.aborted || this.show(this.folder), milliseconds);
  }

  /**
   * Chooses the layout and sort order from the folder's contents, and returns whether the order changed. A folder whose
   * items are already displayed keeps its layout.
   * @param {FolderPage} answer
   */
  #chooseLayout({ pictures, videos, total }) {
    const place = this.#place;
    if (place.isChosen || place.search || this.list.items.total) return false;
    const before = place.sort;
    // A folder with videos but no pictures is shown as a list, because films are recognised by their names.
    place.layout = pictures && pictures + videos > total / 2 ? 'grid' : 'rows';
    place.sort = place.layout === 'grid' ? 'taken' : 'name';
    place.descending = place.layout === 'grid';
    return place.sort !== before;
  }

  /**
   * @param {AbortSignal} signal
   * @param {Browsed} [known]
   */
  async #load(signal, known) {
    const { folder } = this;
    const reference = exactReference(folder);
    const query = firstPageQuery(this.#route);
    const answer = /** @type {FolderPage} */ (known ?? await browse(reference, query, signal));
    /** @param {Browsed} page */
    const itemsOf = (page) => page.entries.map((child) => this.#itemOf(childOf(folder, child), answer.pictures > 0));
    const items = new Items(answer.total,
      async (offset, limit) => itemsOf(await browse(reference, { ...query, offset, limit })), itemsOf(answer));
    items.months = answer.months;
    // The visible range is loaded before rendering, so that the screen is updated in one step.
    await items.load(this.list.range.start, this.list.range.end, signal);
    signal.throwIfAborted();
    this.isAlbum = answer.pictures + answer.videos === answer.total;
    this.#photoCount = photoCount(answer.pictures, answer.videos);
    this.#listing.hasPictures = answer.pictures + answer.videos > 0;
    update(this.#listing.advice, installAdvice(query.live ? answer.install : []));
    const dating = answer.undated ? `reading the dates of ${plural(answer.undated, 'picture')} …` : '';
    this.#render(items, query.search ? 'searching in folders …' : dating || sizeText(answer, folder.inside.length > 0));
    if (query.search) {
      const { lines, note } = await searchDeep({ text: query.search, reference }, signal);
      signal.throwIfAborted();
      items.deeper = lines.flatMap((line) => this.#deeperItem(line, line.path.slice(reference.length + 1).split('/')));
      this.#render(items, note);
    }
    if (answer.undated) this.#reloadIn(DATING_PAUSE_MS);
  }

  /**
   * @param {Items} items
   * @param {string} note
   */
  #render(items, note) {
    const { search } = this.#place;
    const isPhotos = this.isAlbum && items.total && !search;
    const count = isPhotos ? this.#photoCount : plural(items.total, search ? 'result' : 'item');
    const summary = [count, note].filter(Boolean).join(', ');
    const hint = this.folder.refusal ? '' : 'Drop files here, or press Add.';
    const empty = [typeIcon(this.folder.item), h('strong', {}, 'This folder is empty.'), hint];
    this.#listing.show(items, summary, search ? [`No results for “${search}” in this folder.`] : empty);
    if (this.#isShown) showViewer(this);
    else this.list.resume();
    this.#isShown = true;
  }

  /**
   * @param {Stored & {item: Pick<Item, 'video'>}} stored
   * @param {boolean} isAmongPictures
   * @returns {Item}
   */
  #itemOf(stored, isAmongPictures) {
    const { item } = stored;
    const inViewer = item.picture || (isAmongPictures && item.video);
    return {
      ...item,
      key: item.name,
      date: item.taken ?? item.modified,
      href: inViewer ? photoAddress(this.#route, item.name) : this.addressOf(item.name),
      thumbnail: item.picture || item.video ? thumbnailUrl(stored) : undefined,
      original: contentUrl(contentReference(stored)),
      inViewer,
      isInside: true,
    };
  }

  /**
   * @param {Child} item
   * @param {string[]} path The item's path relative to this folder.
   * @returns {Item[]} Empty for a direct child, which is already listed.
   */
  #deeperItem(item, path) {
    if (path.length < 2) return [];
    const stored = { ...this.folder, inside: [...this.folder.inside, ...path], item };
    const thumbnail = ['picture', 'video'].includes(typeOf(item)) ? thumbnailUrl(stored) : undefined;
    const note = `in ${path.slice(0, -1).join(' / ')}`;
    return [{ ...item, key: path.join('/'), href: this.addressOf(...path), note, thumbnail, isDeeper: true }];
  }

  /**
   * @param {Item[]} items
   * @returns {import('./controls.js').Actions}
   */
  #selectionActions(items) {
    const chosen = items.flatMap((item) => filesOf(childOf(this.folder, item)));
    const isAll = !this.#place.search && items.length === this.list.items.count;
    const zip = () => downloadZip(exactReference(this.folder), isAll ? [] : chosen.map(nameOf));
    const isFile = chosen.length === 1 && items[0].kind === 'file';
    return [
      isFile ? downloadAction(chosen[0]) : actionButton('Download ZIP', zip),
      ...editActions(chosen, () => this.#listing.selection.clear()),
    ];
  }

  /**
   * @param {Item} item
   * @returns {Promise<import('./controls.js').Actions>}
   */
  async #menuActions(item) {
    const stored = childOf(this.folder, item);
    return [
      downloadAction(stored),
      shareAction(stored),
      await photosAction(stored),
      item.kind === 'file' && h('a', { href: this.addressOf(item.name) }, 'Versions and details'),
      ...editActions([stored], () => this.#listing.selection.clear()),
      eraseAction(stored, () => this.#listing.selection.clear()),
    ];
  }
}
