// The dialog that chooses a folder on this machine's disk and starts to sync it.
import { notify, notifyError, openDialog } from './dialog.js';
import { errorText, get, h, icon, post } from './node.js';
import { capitalized, longList, note } from './parts.js';

/** @typedef {{ path: string, name?: string, two_way: boolean, yes?: boolean }} SyncRequest */

/**
 * How long the dialog waits for an error before it closes. A first sync can take hours, but a refusal is usually
 * immediate.
 */
const REFUSAL_WAIT_MS = 4000;

/** @param {string} path A full path on the daemon's machine, which may run Windows. */
const separatorOf = (path) => (path.startsWith('/') ? '/' : '\\');

/**
 * @param {string} folder
 * @param {string} name
 */
export function childPath(folder, name) {
  return folder + (folder.endsWith(separatorOf(folder)) ? '' : separatorOf(folder)) + name;
}

/**
 * Returns a folder browser for the daemon's disk, which writes the current path into `input`.
 * @param {HTMLInputElement} input
 * @param {string} [name] The stored folder to download. It is placed in a subfolder of the chosen folder.
 */
export function diskBrowser(input, name) {
  const list = h('div', { class: 'disk-folders', role: 'group', 'aria-label': 'Folders', tabindex: -1 });
  let walks = 0;
  /** @type {(path: string, ...text: (Node | string)[]) => HTMLElement} */
  const step = (path, ...text) => h('button', { type: 'button', onclick: () => walk(path) }, text);
  /** @param {string} [to] The home folder by default. */
  async function walk(to) {
    walks += 1;
    const own = walks;
    const typed = input.value;
    const place = await get('local-folders', to ? { path: to } : {}).then(([line]) => line, (error) => error);
    if (own !== walks) return;
    if (place instanceof Error) {
      list.querySelector('[role=alert]')?.remove();
      list.prepend(errorText(place));
      list.scrollTop = 0;
      return;
    }
    const { path, parent, folders } = place;
    const chosen = name && !path.endsWith(separatorOf(path) + name) ? childPath(path, name) : path;
    // The whole home folder is never the default.
    if ((to || name) && input.value === typed) input.value = chosen;
    /** @param {string} folder */
    const row = (folder) => h('li', {}, step(childPath(path, folder), icon('directory'), folder));
    list.replaceChildren(parent ? step(parent, '‹ Up') : '',
      folders.length ? longList(folders, row, { shown: 200 }, '') : note('No folders in here.'));
    list.scrollTop = 0;
    if (to) list.focus();
  }
  walk();
  return list;
}

/** @param {SyncRequest} request */
async function runFirstSync(request) {
  try {
    const lines = await post('folder-start', request);
    notify(`${lines[0].path} is synced as ${lines[0].name}.`, lines);
  } catch (error) {
    const { reason, followUp } = /** @type {{ reason: string, followUp?: string }} */ (error);
    if (followUp !== 'merge') throw error;
    const content = [
      h('p', {}, `${capitalized(reason)}.`),
      h('p', {}, 'Merging deletes nothing. If a file differs, both versions are listed under Conflicts.'),
    ];
    openDialog('Merge the two folders?', content, 'Merge', () => startSync({ ...request, yes: true }));
  }
}

/**
 * Throws if a typed path is neither a folder nor the place for a stored one. Syncing it would create an empty folder,
 * and the user would believe that their files are synced.
 * @param {SyncRequest} request
 */
export async function requireFolder({ path, name = path.trim().split(/[/\\]/).findLast(Boolean), two_way: twoWay }) {
  const error = await get('local-folders', { path }).then(() => null, (failure) => failure);
  if (!error) return;
  const isStored = twoWay && (await get('ls')).some((line) => line.name.normalize() === name?.normalize());
  if (error.kind !== 'not_found' || !isStored) throw error;
}

/** @param {SyncRequest} request */
export async function startSync(request) {
  const finished = runFirstSync(request);
  const slow = new Promise((resolve) => { setTimeout(resolve, REFUSAL_WAIT_MS, 'slow'); });
  if (await Promise.race([finished, slow]) !== 'slow') return;
  notify(`Syncing ${request.path} for the first time …`, []);
  finished.catch(notifyError);
}

/**
 * @param {boolean} allowsTwoWay
 * @param {string} [name] A stored folder, which is then synced both ways.
 */
export function askFolderToSync(allowsTwoWay, name) {
  const typing = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
  const path = h('input', { ...typing, name: 'path', required: true, placeholder: '~/Documents' });
  const storedName = h('input', { ...typing, name: 'stored', value: name, placeholder: 'The folder\'s own name' });
  const twoWay = h('input', { type: 'radio', name: 'direction', checked: allowsTwoWay });
  const oneWay = h('input', { type: 'radio', name: 'direction' });
  const direction = h('div', { class: 'direction', role: 'radiogroup', 'aria-label': 'Direction' },
    h('label', {}, twoWay, h('div', {}, 'Both ways', note('Changes on other machines sync to this folder.'))),
    h('label', {}, oneWay, h('div', {}, 'Back up only', note('Other machines can read it but cannot change it.'))));
  const content = [
    name ? h('p', {}, 'Its files are downloaded to this folder, and changes sync both ways.') : null,
    h('label', { class: 'labelled' }, 'Folder on this machine', path),
    diskBrowser(path, name),
    allowsTwoWay && !name ? direction : null,
    name ? null : h('label', { class: 'labelled' }, 'Stored as', storedName),
  ];
  openDialog(`Sync ${name ?? 'a folder'}`, content, 'Start syncing', async () => {
    const request = { path: path.value, name: storedName.value.trim() || undefined, two_way: twoWay.checked };
    await requireFolder(request);
    await startSync(request);
  });
}
