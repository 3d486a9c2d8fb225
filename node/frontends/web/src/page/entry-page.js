// The page of one file or folder: its title and actions, its content, its versions and its details.
import { addButton, setUploadTarget } from './add-menu.js';
import { discard } from './cells.js';
import { glyph, menuButton, offered } from './controls.js';
import { detailsSection } from './details.js';
import { newFolder } from './edits.js';
import { downloadAction, editActions, eraseAction, pinAction, shareAction } from './file-actions.js';
import { FolderView } from './folder-view.js';
import { photosAction } from './hide-photos.js';
import { historySection } from './history.js';
import { errorText, h } from './node.js';
import { seesPast } from './permissions.js';
import { filePreview, noPreview } from './preview.js';
import { address, backLink, currentRoute, parentLink } from './route.js';
import { nameOf } from './stored.js';
import { syncPanel } from './sync-state.js';
import { versionBanner } from './versions.js';
import { showViewer } from './viewer.js';

/** @import { Browsed, Stored } from './stored.js' */

const TABS = seesPast ? ['Files', 'Versions', 'Details'] : ['Files', 'Details'];
const NO_FOLDER = 'Open a folder to add files to it.';

const section = /** @type {HTMLElement} */ (document.getElementById('entry'));

export class EntryPage {
  /** @type {FolderView | undefined} The folder's view, once its first items are shown. */
  shownFolder;
  /** @type {FolderView | undefined} */
  #folder;
  /** @type {Stored | undefined} */
  #stored;
  #closed = new AbortController();
  #actions = h('div', { class: 'buttons' });
  #banner = h('div');
  #tabs = h('div', { class: 'tabs', hidden: true });
  #tab = TABS[0];
  #preview = h('div', { class: 'preview', tabindex: -1 }, h('p', { class: 'muted' }, 'Loading …'));
  #about = h('div', { class: 'about' });
  #route;

  /** @param {import('./folder-view.js').Route} route */
  constructor(route) {
    const { path } = route;
    this.#route = route;
    const parents = ['Files', ...path.slice(0, -1)].map((name, depth) => h('a', parentLink(route, depth), name));
    const back = h('a', { id: 'back', class: 'button quiet square', ...backLink(route) },
      glyph('left'), h('span', { class: 'visually-hidden' }, 'Back'));
    const title = h('div', { class: 'title' },
      h('div', { class: 'breadcrumbs' }, parents), h('h2', { id: 'entry-title' }, path.at(-1)));
    this.#tabs.append(...TABS.map((tab) => h('button', { onclick: () => this.#showTab(tab) }, tab)));
    section.replaceChildren(h('div', { class: 'toolbar' }, back, title, this.#actions),
      path.length === 1 ? syncPanel(path[0]) : '', this.#banner, this.#tabs, this.#preview, this.#about);
    setUploadTarget({ refusal: NO_FOLDER });
  }

  close() {
    this.#closed.abort();
    showViewer();
    discard(this.#preview);
    section.replaceChildren();
    section.removeAttribute('data-editable');
  }

  /** @param {Node[]} explanation */
  showFailure(...explanation) {
    this.#preview.replaceChildren(h('div', { class: 'blank' }, explanation));
  }

  /**
   * Renders the page, either for the first time or for a new version of the item.
   * @param {Stored} stored
   * @param {{answer?: Browsed, error?: Error}} content The first page of a folder's items, or the error that prevented
   *   loading the content.
   */
  async show(stored, { answer, error }) {
    const { entry, item, refusal } = stored;
    const before = this.#stored;
    const focused = document.activeElement;
    const isFolder = item.kind === 'directory' && !error;
    this.#stored = stored;
    section.toggleAttribute('data-editable', !refusal);
    // This reference stays unambiguous even if another folder with the same name appears during an upload.
    const into = [entry.reference, ...stored.inside].join('/');
    if (isFolder) setUploadTarget(refusal ? { refusal } : { into, title: nameOf(stored) });
    else setUploadTarget({ refusal: NO_FOLDER });
    // A folder's buttons are not rebuilt for each version, so that the Add menu stays open during uploads.
    if (!isFolder || !this.#folder || before?.refusal !== refusal) this.#showActions(stored);
    this.#banner.replaceChildren(versionBanner(entry) ?? '');
    this.#tabs.hidden = !isFolder;
    this.#showTab(isFolder ? this.#tab : TABS[0]);
    if (!focused?.isConnected) section.closest('main')?.focus({ preventScroll: true });
    if (isFolder) {
      await this.#showFolder(stored, answer);
      return;
    }
    this.#folder = undefined;
    // An unchanged file keeps its preview, so that a change to another file does not restart a playing video.
    const isSame = before?.item.cid === item.cid && !this.#preview.querySelector('.bad');
    if (error) this.showFailure(errorText(error));
    else if (!isSame) await this.#showFile(stored);
  }

  /**
   * @param {Stored} stored
   * @param {Browsed} [answer]
   */
  async #showFolder(stored, answer) {
    const { signal } = this.#closed;
    if (!this.#folder) {
      this.#folder = new FolderView(this.#route, stored, signal);
      this.#preview.replaceChildren(this.#folder.element);
    }
    await this.#folder.show(stored, answer);
    if (signal.aborted || this.#stored !== stored) return;
    this.shownFolder = this.#folder;
    showViewer(this.#folder);
  }

  /** @param {Stored} stored */
  async #showFile(stored) {
    const reason = {
      symlink: 'This is a symbolic link.',
      encrypted: 'This item is encrypted and has no name. Read it with p2p-node get and its key.',
    }[stored.item.kind];
    const shown = reason ? noPreview(stored, reason) : await filePreview(stored, this.#closed.signal).catch(errorText);
    if (this.#stored?.item.cid === stored.item.cid) this.#preview.replaceChildren(shown);
  }

  /**
   * Switches to a tab. Only folders have tabs, because their lists may be too long to scroll past. A file's page shows
   * all sections at once.
   * @param {string} tab
   */
  #showTab(tab) {
    const stored = this.#stored;
    if (!stored) return;
    this.#tab = tab;
    for (const button of this.#tabs.children) button.ariaPressed = String(button.textContent === tab);
    this.#preview.hidden = tab !== 'Files';
    this.#about.replaceChildren(...offered([
      seesPast && (this.#tabs.hidden || tab === 'Versions') && historySection(stored.entry, stored.inside, stored.item),
      (this.#tabs.hidden || tab === 'Details') && detailsSection(stored),
    ]));
    this.#folder?.list.draw();
  }

  /**
   * Goes up one level, unless the user has already navigated away. The update event for an edit can close this page
   * before the edit's response arrives.
   */
  #leave() {
    const { path, query } = currentRoute();
    if (address(path, query) === address(this.#route.path, this.#route.query)) history.back();
  }

  /** @param {Stored} stored */
  #showActions(stored) {
    const latest = () => this.#stored ?? stored;
    const isFolder = stored.item.kind === 'directory';
    const leave = () => this.#leave();
    const more = menuButton('More actions', async () => [
      downloadAction(latest()), pinAction(latest()), await photosAction(latest()), ...editActions([latest()], leave),
      eraseAction(latest(), leave),
    ]);
    const download = isFolder ? null : downloadAction(stored);
    if (download) {
      download.id = 'download';
      download.classList.add('primary');
      download.replaceChildren(glyph('download'), h('span', {}, 'Download'));
    }
    const add = isFolder && !stored.refusal && addButton({ newFolder: () => newFolder(latest()) });
    this.#actions.replaceChildren(...offered([more, shareAction(stored), download, add]));
  }
}
