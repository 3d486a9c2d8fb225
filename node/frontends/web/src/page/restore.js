// Restores a version or some of its paths, and offers Undo.
import { actionButton, notify, openDialog } from './dialog.js';
import { h, post } from './node.js';
import { exactReference, exists, itemAt, timelineOf } from './references.js';

/** @import { FoundEntry, Version, VersionId } from './reports.js' */

/**
 * Restores paths from one version, and returns the daemon's response lines.
 * @param {string} version A reference to the version.
 * @param {string[]} paths
 */
export function restorePaths(version, paths) {
  return post('restore-paths', { references: paths.map((path) => `${version}/${path}`) });
}

/**
 * Makes a version current again. If `inside` is not empty, only that path is restored.
 * @param {VersionId} line
 * @param {string[]} inside
 */
export async function restoreVersion(line, inside) {
  const { heads: [before] } = await timelineOf(line);
  const reference = exactReference(line, inside);
  const replaced = exactReference(before, inside);
  const wasThere = !inside.length || await exists(replaced);
  const what = inside.at(-1) ?? line.name;
  const remove = async () => post('rm', { references: [[(await timelineOf(before)).target, ...inside].join('/')] });
  const revert = async () => {
    notify(`Undid the restore of ${what}.`, await (wasThere ? post('restore', { reference: replaced }) : remove()));
  };
  const lines = await post('restore', { reference });
  const undo = async () => {
    const { heads: [now] } = await timelineOf(before);
    const cidIn = async (/** @type {VersionId} */ version) => (await itemAt(exactReference(version, inside))).cid;
    const isUntouched = now.cid === lines[0].cid
      || await Promise.all([now, line].map(cidIn)).then(([a, b]) => a === b, () => false);
    const caveat = `${what} has changed since it was restored. Those changes will be kept only under Versions.`;
    return isUntouched ? revert() : openDialog('Undo the restore?', h('p', {}, caveat), 'Undo', revert);
  };
  if (reference === replaced) notify(`Kept version ${line.version} of ${what}. The rest stay under Versions.`, lines);
  else notify(`Restored ${what} from version ${line.version}.`, lines, undo);
}

/**
 * Returns why the paths of an entry cannot be restored, if there is a reason.
 * @param {FoundEntry} entry
 */
export async function pathRefusal(entry) {
  const { target } = await timelineOf(entry);
  return (await itemAt(target)).refusal;
}

/**
 * Returns the button that restores the path `inside` from the version `line`, unless it cannot be done.
 * @param {FoundEntry} entry
 * @param {Version} line
 * @param {{ inside: string[], text: string, done: () => void }} options
 * @returns {HTMLElement | null}
 */
export function restoreButton(entry, line, { inside, text, done }) {
  const whole = entry.versions.find((other) => exactReference(other) === exactReference(line));
  // A single path cannot be restored from a plain version into an encrypted one, or the reverse.
  if (!entry.changeable || (inside.length && whole?.kind !== entry.heads[0].kind)) return null;
  const run = () => restoreVersion(line, inside).then(done);
  const onclick = async () => {
    // An unreadable current version is a reason to restore, so its error must not prevent that.
    const writer = !inside.length && await pathRefusal(entry).catch(() => null);
    if (!writer) return run();
    const effect = 'Restoring changes only the stored version. It does not change any folder on disk.';
    return openDialog(`Restore version ${line.version}?`, [h('p', {}, writer), h('p', {}, effect)], 'Restore', run);
  };
  return actionButton(text, onclick, { 'aria-label': `${text}: version ${line.version}` });
}
