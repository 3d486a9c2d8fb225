// The dialogs for creating a folder, renaming and moving.
import { askName, notify, openDialog } from './dialog.js';
import { typeIcon } from './file-types.js';
import { errorText, get, h, itemsText, post, publisherName } from './node.js';
import { browse, lastingReference, nameOf } from './stored.js';

/** @import { Entry, Stored } from './stored.js' */

/**
 * A folder, or null for the list of all files.
 * @typedef {{entry: Pick<Entry, 'name' | 'reference' | 'target'>, inside: string[]} | null} Parent
 */

/**
 * @param {Stored} stored
 * @returns {Parent}
 */
const parentOf = ({ entry, inside }) => (inside.length ? { entry, inside: inside.slice(0, -1) } : null);

/** @param {NonNullable<Parent>} stored */
const targetOf = ({ entry, inside }) => [entry.target, ...inside].join('/');

/**
 * @param {Parent} parent
 * @param {string} name
 */
const targetIn = (parent, name) => (parent ? `${targetOf(parent)}/${name}` : name);

/**
 * Returns a reference to `name` in `parent` that stays valid after an edit. Undo needs it, because `entry.target` may
 * include a version number, which the edit makes stale.
 * @param {Parent} parent
 * @param {string} name
 */
const laterIn = (parent, name) => (parent ? `${lastingReference(parent)}/${name}` : name);

/**
 * Throws if `name` exists in `parent`. Renaming an item to the name of an existing folder would move it into that
 * folder.
 * @param {Parent} parent
 * @param {string} name
 */
async function requireFree(parent, name) {
  const isTaken = parent
    ? Number.isInteger((await browse(lastingReference(parent), { find: name, limit: 0 })).index)
    : (await get('ls')).some((line) => line.name.normalize() === name.normalize());
  if (isTaken) throw new Error(`${name} already exists.`);
}

/**
 * @param {string} source
 * @param {Stored} former
 */
async function putBack(source, former) {
  await requireFree(parentOf(former), nameOf(former));
  // Moving a top-level item leaves its versions in the trash, if the trash is enabled. Moving it back would not recover
  // them, so an unchanged item is restored from the trash instead.
  const isUnchangedName = !former.inside.length && (await browse(source, { limit: 0 })).cid === former.item.cid;
  if (isUnchangedName && (await get('ls-removed')).some(({ name }) => name === former.entry.name)) {
    const lines = await post('restore', { reference: former.entry.reference });
    await post('rm', { references: [source] });
    return lines;
  }
  return post('mv', { sources: [source], destination: laterIn(parentOf(former), nameOf(former)) });
}

/**
 * Returns whether a move or rename can be undone. It cannot for a top-level item that shares its name with another.
 * @param {Stored} stored
 */
const canPutBack = ({ entry, inside }) => inside.length > 0 || entry.target === entry.name;

/** @param {Parent} parent */
export function newFolder(parent) {
  askName('New folder', 'Create', '', async (/** @type {string} */ name) => {
    await requireFree(parent, name);
    notify(`Created ${name}.`, await post('mkdir', { references: [targetIn(parent, name)] }));
  });
}

/**
 * @param {Stored} stored
 * @param {() => unknown} done
 */
export function rename(stored, done) {
  const old = nameOf(stored);
  const parent = parentOf(stored);
  askName(`Rename ${old}`, 'Rename', old, async (/** @type {string} */ name) => {
    await requireFree(parent, name);
    const lines = await post('mv', { sources: [targetOf(stored)], destination: targetIn(parent, name) });
    const undo = async () => notify(`Renamed ${name} back to ${old}.`, await putBack(laterIn(parent, name), stored));
    notify(`Renamed ${old} to ${name}.`, lines, canPutBack(stored) && undo);
    done();
  });
}

/**
 * @param {{name: string, publisher: string, version: number}} line An entry of the catalogue.
 * @returns {Promise<Parent>}
 */
async function openName({ name, publisher, version }) {
  const [found] = await get('entry', { name, machine: publisher, version });
  if (!found) throw new Error(`${name} was added without a name, so it cannot be changed.`);
  const { refusal } = await browse(found.target, { limit: 0 });
  if (refusal) throw new Error(refusal);
  return { entry: { ...found, name }, inside: [] };
}

/** @param {Parent} folder */
const titleOf = (folder) => (folder ? [folder.entry.name, ...folder.inside].join(' / ') : 'Files');

/**
 * Returns a folder browser in which the user chooses a destination for `moved`.
 * @param {Stored[]} moved
 * @param {(folder: Parent) => void} onWalk
 */
function folderPicker(moved, onWalk) {
  const picker = h('div', { class: 'picker', tabindex: -1 });
  const sources = new Set(moved.map(targetOf));
  /** @param {Parent} folder */
  async function walk(folder) {
    const steps = h('div', {}, 'Loading …');
    const failure = h('div');
    /** @type {(open: () => Parent | Promise<Parent>, ...content: unknown[]) => HTMLElement} */
    const step = (open, ...content) => h('button', {
      type: 'button',
      onclick: () => Promise.resolve(open()).then(walk, (error) => failure.replaceChildren(errorText(error))),
    }, content);
    const above = folder?.inside.length ? { ...folder, inside: folder.inside.slice(0, -1) } : null;
    // Items cannot be moved into or out of an encrypted top-level folder.
    const up = folder && (above || moved[0].entry.kind !== 'encrypted') ? step(() => above, '‹ Up') : '';
    picker.replaceChildren(h('p', { role: 'status' }, 'To ', h('strong', {}, titleOf(folder))), up, steps, failure);
    picker.focus();
    onWalk(folder);
    try {
      const lines = await (folder ? get('ls-inside', { reference: targetOf(folder) }) : get('ls'));
      const folders = lines.filter(({ kind, name }) => kind === 'directory' && !sources.has(targetIn(folder, name)));
      steps.replaceChildren(...folders.map((line) => (folder
        ? step(() => ({ ...folder, inside: [...folder.inside, line.name] }), typeIcon(line), line.name)
        : step(() => openName(line), typeIcon(line), line.name, h('span', { class: 'muted' }, publisherName(line))))));
    } catch (error) {
      steps.replaceChildren(errorText(error));
    }
  }
  walk(parentOf(moved[0]));
  return picker;
}

/**
 * @param {Stored[]} moved Items of one folder, or a single top-level item.
 * @param {() => unknown} done
 */
export function move(moved, done) {
  const what = itemsText(moved.map(nameOf));
  const origin = parentOf(moved[0]);
  let chosen = origin;
  const undo = async () => {
    const sources = moved.map((stored) => laterIn(chosen, nameOf(stored)));
    const request = origin ? post('mv', { sources, destination: laterIn(origin, '') }) : putBack(sources[0], moved[0]);
    notify(`Moved ${what} back.`, await request);
  };
  openDialog(`Move ${what}`, folderPicker(moved, (folder) => { chosen = folder; }), 'Move here', async () => {
    // The trailing slash stops the move from becoming a rename if the destination folder has just been deleted.
    const destination = targetIn(chosen, '');
    if (!chosen || destination === targetIn(origin, '')) throw new Error('Choose a folder.');
    const lines = await post('mv', { sources: moved.map(targetOf), destination });
    notify(`Moved ${what} to ${titleOf(chosen)}.`, lines, canPutBack(moved[0]) && undo);
    done();
  });
}
