// Removing, and undoing a removal.
import { notify, openDialog } from './dialog.js';
import { h, itemsText, post } from './node.js';
import { exactReference, exists, timelineOf } from './references.js';
import { restorePaths } from './restore.js';

/** Restores a removal or a version. Asks first if there is a `caveat`. */
export async function restore(reference, what, caveat) {
  const run = async () => notify(`Restored ${what}.`, await post('restore', { reference }));
  if (caveat) openDialog(`Restore ${what}?`, h('p', {}, caveat), 'Restore', run);
  else await run();
}

/** Moves whole entries to the trash. */
export async function removeEntry(...entries) {
  const references = entries.map(({ reference }) => reference);
  const lines = await post('rm', { references });
  const what = itemsText([...new Set(lines.map(({ name }) => name))]);
  notify(`Removed ${what}.`, lines, async () => {
    const restored = [];
    for (const reference of references) restored.push(...await post('restore', { reference }));
    notify(`Restored ${what}.`, restored);
  });
}

/** Removes `names` from the folder at the path `inside` of an entry. */
export async function removeInside(entry, inside, names) {
  const paths = names.map((name) => [...inside, name].join('/'));
  const lines = await post('rm', { references: paths.map((path) => `${entry.target}/${path}`) });
  const what = itemsText(names);
  notify(`Removed ${what}.`, lines, lines[0].undo && (() => undoRemoval(entry, lines[0], paths, what)));
}

/**
 * Brings removed paths back, and leaves later changes alone.
 * @param {import('./reports.js').VersionId} entry
 * @param {{ cid: string, undo: { reference: string } }} removal
 * @param {string[]} paths
 * @param {string} what
 */
async function undoRemoval(entry, { cid, undo }, paths, what) {
  const { heads } = await timelineOf(entry);
  const run = async () => notify(`Restored ${what}.`, await restorePaths(undo.reference, paths));
  const isUnchanged = heads.every((head) => head.cid === cid);
  if (isUnchanged) return run();
  const taken = [];
  for (const path of paths) if (await exists(exactReference(heads[0], [path]))) taken.push(path);
  if (!taken.length) return run();
  const caveat = `This replaces ${itemsText(taken)}, added since the removal. Replaced items stay under Versions.`;
  return openDialog(`Restore ${what}?`, h('p', {}, caveat), 'Restore', run);
}
