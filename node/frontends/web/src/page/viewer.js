// The full-screen picture viewer. It overlays the grid and uses one history entry, so Back returns to the same
// position.
import { discard } from './cells.js';
import { glyphButton, menuButton } from './controls.js';
import { notifyError } from './dialog.js';
import { editActions, eraseAction, shareAction } from './file-actions.js';
import { hideFolderAction } from './hide-photos.js';
import { downloadBothAction, filesOf, motionUrl } from './live-photo.js';
import { errorText, formatSize, formatTime, h } from './node.js';
import { picturePreview, player } from './preview.js';
import { currentRoute } from './route.js';
import { onSwipe } from './swipe.js';

/** @import { Item } from './items.js' */
/**
 * An item with the addresses of its own page and of its folder.
 * @typedef {{stored: import('./stored.js').Stored, page: string, folder?: string}} Located
 */

/**
 * The collection that the viewer steps through: a folder, or all photos.
 * @typedef {object} Gallery
 * @property {import('./virtual-list.js').VirtualList} list
 * @property {boolean} isAlbum Whether all its items open in the viewer.
 * @property {(key: string) => Promise<number>} indexOf Resolves to -1 for an item that is not in the gallery.
 * @property {(item: Item) => Located | Promise<Located>} locate
 */

/** The maximum number of items that are searched for the next picture. */
const MAX_SKIPPED = 1000;
/**
 * The URL is updated only after a picture has stayed this long, because a held arrow key would exceed Safari's limit of
 * 100 URL changes in 10 s.
 */
const REST_MS = 120;

const notice = /** @type {HTMLElement} */ (document.getElementById('notice'));

class Viewer {
  #title = h('h2');
  #facts = h('p');
  #stage = h('div', { class: 'stage', tabindex: 0, autofocus: true, role: 'group', 'aria-label': 'Picture' });
  #previous = glyphButton('left', 'Previous', () => this.#step(-1));
  #next = glyphButton('right', 'Next', () => this.#step(1));
  #zoom = glyphButton('zoom', 'Original size', () => this.#toggleZoom());
  #live = h('button', { class: 'quiet', title: 'Play the Live Photo', onclick: () => this.#playMotion() }, 'Live');
  #closed = new AbortController();
  /** Queues navigation steps, so that no key press is lost while a page of the folder loads. */
  #steps = Promise.resolve();
  /** @type {Item | undefined} */
  #item;
  /** @type {Item | undefined} The item to show if the current item is removed. */
  #successor;
  /** @type {Map<string, HTMLElement>} The slides of the current picture and of its hidden, preloaded neighbours. */
  #slides = new Map();
  #dialog;
  #view;

  /** @param {Gallery} view */
  constructor(view) {
    this.#view = view;
    const leave = () => this.#dialog.close();
    const download = () => {
      if (this.#item) h('a', { href: `${this.#item.original}?download=true`, download: true }).click();
    };
    const bar = h('div', { class: 'viewer-bar' },
      glyphButton('close', 'Close', leave),
      h('div', { class: 'title', role: 'status' }, this.#title, this.#facts),
      this.#live, this.#zoom,
      glyphButton('download', 'Download', download), menuButton('More actions', () => this.#actions()));
    this.#live.hidden = true;
    this.#previous.classList.add('previous');
    this.#next.classList.add('next');
    // The notice moves into the dialog, because its Undo button would be unreachable outside a modal dialog.
    this.#dialog = /** @type {HTMLDialogElement} */ (h('dialog', { class: 'viewer', 'aria-label': 'Picture viewer' },
      bar, this.#stage, this.#previous, this.#next, notice));
    const { signal } = this.#closed;
    this.#dialog.addEventListener('close', () => history.back(), { signal });
    addEventListener('keydown', (event) => this.#onKey(event), { signal });
    addEventListener('hashchange', () => this.open(currentRoute().photo ?? ''), { signal });
    visualViewport?.addEventListener('resize', () => {
      this.#stage.classList.toggle('pinched', Number(visualViewport?.scale) > 1.01);
    }, { signal });
    this.#stage.addEventListener('dblclick', () => this.#toggleZoom());
    onSwipe(this.#stage, { left: () => this.#step(1), right: () => this.#step(-1), down: leave });
    document.body.append(this.#dialog);
    this.#dialog.showModal();
  }

  close() {
    this.#closed.abort();
    document.querySelector('body > footer')?.append(notice);
    this.#dialog.close();
    discard(this.#dialog);
  }

  /** @param {string} key */
  async open(key) {
    this.#title.textContent = key.split('/').pop();
    try {
      const index = await this.#view.indexOf(key);
      const [item] = index < 0 ? [] : await this.#view.list.items.load(index, index + 1);
      if (!item) throw new Error('There is no such picture. It may have been removed.');
      this.#show(item);
    } catch (error) {
      this.#item = undefined;
      this.#slides.clear();
      this.#stage.replaceChildren(h('div', { class: 'slide' }, errorText(error)));
      this.#previous.hidden = true;
      this.#next.hidden = true;
    }
  }

  /** Updates the viewer after the list has changed. The picture, its date or its video may only now be known. */
  refresh() {
    if (!this.#item) {
      this.open(currentRoute().photo ?? '');
      return;
    }
    const { items } = this.#view.list;
    const latest = items.at(items.indexOf(this.#item.key));
    if (latest?.cid === this.#item.cid) this.#item = latest;
    this.#live.hidden = !this.#item.motion;
    this.#showSurroundings(this.#item).catch(notifyError);
  }

  /**
   * @param {number} start
   * @param {number} direction
   */
  async #neighbour(start, direction) {
    const { items } = this.#view.list;
    for (let distance = 1; distance <= MAX_SKIPPED; distance += 1) {
      const index = start + direction * distance;
      if (index < 0 || index >= items.count) break;
      const [item] = await items.load(index, index + 1);
      if (item?.inViewer) return item;
    }
    return undefined;
  }

  /** @param {number} direction */
  #step(direction) {
    this.#steps = this.#steps.then(async () => {
      if (!this.#item) return;
      const index = await this.#view.indexOf(this.#item.key);
      const item = index < 0 ? this.#successor : await this.#neighbour(index, direction);
      if (item) this.#show(item);
    }).catch(notifyError);
  }

  /** @param {Item} item */
  #slideOf(item) {
    const key = `${item.cid}/${item.key}`;
    let slide = this.#slides.get(key);
    if (slide) return slide;
    const medium = item.video ? player(item, 'video') : picturePreview(item);
    // The grid's small thumbnail appears immediately, and serves as a placeholder until the large one loads.
    const draft = item.video ? null : h('img', { class: 'draft', alt: '', src: `${item.thumbnail}&size=small` });
    for (const outcome of ['load', 'error']) medium.addEventListener(outcome, () => draft?.remove());
    slide = /** @type {HTMLElement} */ (h('div', { class: 'slide', hidden: true }, draft, medium));
    this.#slides.set(key, slide);
    this.#stage.append(slide);
    return slide;
  }

  /** @param {Item} item */
  #show(item) {
    const { signal } = this.#closed;
    if (signal.aborted) return;
    if (this.#stage.matches('.zoomed')) this.#toggleZoom();
    this.#item = item;
    this.#title.textContent = item.name;
    this.#zoom.hidden = Boolean(item.video);
    this.#stopMotion();
    const current = this.#slideOf(item);
    for (const slide of this.#stage.children) slide.hidden = slide !== current;
    setTimeout(() => {
      const isResting = this.#item?.key === item.key && !signal.aborted && currentRoute().photo;
      if (isResting) history.replaceState(history.state, '', item.href);
    }, REST_MS);
    this.refresh();
  }

  /** @param {Item} item */
  async #showSurroundings(item) {
    const index = await this.#view.indexOf(item.key);
    if (index < 0) return;
    const next = await this.#neighbour(index, 1);
    const previous = await this.#neighbour(index, -1);
    if (this.#item !== item || this.#closed.signal.aborted) return;
    const position = this.#view.isAlbum && `${index + 1} of ${this.#view.list.items.count}`;
    const facts = [position, item.date && formatTime(item.date), formatSize(item.size)];
    this.#facts.textContent = facts.filter(Boolean).join(' · ');
    this.#successor = next ?? previous;
    this.#next.hidden = !next;
    this.#previous.hidden = !previous;
    if (document.activeElement?.matches('[hidden]')) this.#stage.focus();
    const ahead = [next, previous].flatMap((other) => (other && !other.video ? other : []));
    const wanted = [item, ...ahead].map((other) => this.#slideOf(other));
    for (const [key, slide] of this.#slides) {
      if (wanted.includes(slide)) continue;
      discard(slide);
      this.#slides.delete(key);
    }
  }

  #toggleZoom() {
    const stage = this.#stage;
    const image = stage.querySelector('.slide:not([hidden]) > img:not(.draft)');
    const isZoomed = stage.classList.toggle('zoomed', Boolean(image) && !stage.matches('.zoomed'));
    this.#zoom.ariaPressed = String(isZoomed);
    if (!isZoomed || !this.#item) return;
    const centre = () => image.scrollIntoView({ block: 'center', inline: 'center' });
    centre();
    stage.focus();
    // The original is loaded off-screen first, so that the thumbnail stays if the browser cannot decode the original.
    const src = this.#item.original;
    h('img', { src, onload: () => Object.assign(image, { src, onload: centre }) });
  }

  /** Plays a Live Photo's video once, over its picture. */
  #playMotion() {
    if (!this.#item) return;
    this.#stopMotion();
    const video = h('video', { class: 'motion', src: motionUrl(this.#item), playsinline: true });
    const fail = () => {
      if (!video.isConnected) return;
      this.#stopMotion();
      notifyError(new Error('This browser cannot play the video of this Live Photo. Download it to play it.'));
    };
    video.addEventListener('error', fail);
    // A browser without HEVC support would play only the sound.
    video.addEventListener('loadeddata', () => video.videoWidth || fail());
    video.addEventListener('ended', () => this.#stopMotion());
    this.#slideOf(this.#item).append(video);
    video.play().catch(fail);
  }

  #stopMotion() {
    this.#stage.querySelector('.motion')?.remove();
  }

  async #actions() {
    if (!this.#item) return [];
    const successor = this.#successor;
    const { stored, page, folder } = await this.#view.locate(this.#item);
    const moveOn = () => (successor ? this.#show(successor) : this.#dialog.close());
    return [
      downloadBothAction(stored),
      shareAction(stored),
      folder && h('button', { onclick: () => location.replace(folder) }, 'Open its folder'),
      folder && hideFolderAction(stored, () => this.#dialog.close()),
      h('button', { onclick: () => location.replace(page) }, 'Versions and details'),
      ...editActions(filesOf(stored), moveOn),
      eraseAction(stored, moveOn),
    ];
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    const usesArrows = document.activeElement?.closest('video, .zoomed, dialog:not(.viewer)');
    if (!direction || usesArrows || event.altKey || event.metaKey) return;
    event.preventDefault();
    this.#step(direction);
  }
}

/** @type {Viewer | undefined} */
let viewer;

/**
 * Opens, updates or closes the viewer to match the URL.
 * @param {Gallery} [view]
 */
export function showViewer(view) {
  const { photo } = currentRoute();
  if (!view || !photo) {
    viewer?.close();
    viewer = undefined;
  } else if (viewer) {
    viewer.refresh();
  } else {
    viewer = new Viewer(view);
    viewer.open(photo);
  }
}
