// The first-run question about which folders to sync. It offers the network's folders and those in the home folder.
import { formatSize, get, h } from './node.js';
import { note } from './parts.js';
import { answer, question, textField } from './questions.js';
import { childPath, requireFolder, startSync } from './sync-start.js';

/** @import { FirstRunFacts } from './first-run.js' */
/** @typedef {{ path: string, folders: string[] }} Home */
/** @typedef {'sent' | 'fetched' | 'merged' | 'taken'} Course What will happen to a folder if it is ticked. */

/**
 * @typedef {object} Offer
 * @property {Course} course
 * @property {HTMLInputElement} box
 * @property {HTMLElement} element
 * @property {number} storedBytes
 * @property {{ bytes: number, is_whole: boolean }} [local] The size of the local folder, measured once it is ticked.
 */

/**
 * Matches names that are not offered: folders of program settings, and paths that would lead out of the home folder.
 */
const NOT_OFFERED = /^\.|[/\\]|^(AppData|Library|snap)$/;

export class FolderQuestion {
  /** @type {Map<string, Offer>} */
  #offers = new Map();
  #list = h('div', { class: 'choices flush' });
  #other = textField({ name: 'path', placeholder: '~/Work/Notes' });
  element = question('Which folders do you want to sync between your machines?', this.#list,
    h('label', { class: 'labelled' }, 'Another folder', this.#other),
    note('You can add more later, under This machine.'));
  #home;

  /** @param {Home} home */
  constructor(home) {
    this.#home = home;
  }

  /**
   * Updates the offered folders. They can change, because the network's first machine may still be saving its folders.
   * @param {FirstRunFacts} facts
   */
  show({ folders, backups }) {
    for (const name of [...Object.keys(folders), ...this.#home.folders].filter((of) => !NOT_OFFERED.test(of))) {
      /** @type {Course} */
      let course = backups.includes(name) ? 'taken' : 'sent';
      if (Object.hasOwn(folders, name)) course = this.#home.folders.includes(name) ? 'merged' : 'fetched';
      const known = this.#offers.get(name);
      if (known?.course === course || known?.box.disabled) continue;
      // The user's tick agreed to the old explanation, so an offer whose outcome has changed starts unticked.
      const offer = this.#offer(name, course, Number(folders[name]) || 0);
      if (known) known.element.replaceWith(offer.element);
      else this.#list.append(offer.element);
      this.#offers.set(name, offer);
    }
  }

  /**
   * @param {string} name
   * @param {Course} course
   * @param {number} storedBytes
   */
  #offer(name, course, storedBytes) {
    const path = childPath(this.#home.path, name);
    const size = `${formatSize(storedBytes)} from your other machines`;
    const explanation = {
      sent: `${path} will be synced to your other machines.`,
      fetched: `${size} will be downloaded to ${path}.`,
      merged: `${size} will be merged with ${path}. Nothing is deleted, and all your machines get its files.`,
      taken: 'Another machine has a backup with this name. Sync this folder later under a different name.',
    }[course];
    const box = h('input', { type: 'checkbox', name: 'folder', value: name, disabled: course === 'taken' });
    /** @type {Offer} */
    const offer = { course, box, storedBytes, element: answer(box, name, explanation) };
    box.addEventListener('change', async () => {
      [offer.local] = await get('first-run/size', { path }).catch(() => []);
    }, { once: true });
    return offer;
  }

  /**
   * Returns the total bytes that the ticked folders will download, and the total that they already have on this disk.
   */
  ticked() {
    const offers = [...this.#offers.values()].filter(({ box }) => box.checked);
    return {
      arriving: offers.reduce((sum, { storedBytes }) => sum + storedBytes, 0),
      local: offers.reduce((sum, { local }) => sum + (local?.bytes ?? 0), 0),
      isWhole: offers.every(({ local }) => local?.is_whole),
    };
  }

  /** Throws if the folder that was typed cannot be synced. */
  async check() {
    const other = this.#other.value.trim();
    if (other && ['~', this.#home.path].includes(other.replace(/[/\\]$/, ''))) {
      throw new Error('Your home folder contains keys and program settings. Choose folders inside it instead.');
    }
    if (other) await requireFolder({ path: other, two_way: true });
  }

  async start() {
    const other = this.#other.value.trim();
    for (const [name, { box, course }] of this.#offers) {
      if (!box.checked || box.disabled) continue;
      const request = { path: childPath(this.#home.path, name), name, two_way: true, yes: course === 'merged' };
      // The box is disabled, because unticking it would no longer stop the sync.
      box.disabled = true;
      await startSync(request).catch((error) => {
        box.disabled = false;
        throw new Error(`${name}: ${error.message}`);
      });
    }
    if (other) await startSync({ path: other, two_way: true });
  }
}
