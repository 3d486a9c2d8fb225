// Lists the files that differ between two versions of a folder.
import { get, h } from './node.js';
import { awaited, capitalized, longList, note } from './parts.js';
import { exactReference } from './references.js';
import { entryAddress, versionAddress } from './versions.js';

/** @import { Change, ChangeKind, FoundEntry, VersionId } from './reports.js' */

/**
 * @typedef {object} Comparison
 * @property {VersionId} older
 * @property {VersionId} newer
 * @property {string[]} inside
 * @property {FoundEntry} [current] Set if `newer` is the current version, so that links lead to editable files.
 */

/** @type {ChangeKind[]} */
const KINDS = ['added', 'changed', 'moved', 'removed'];
/** Up to this many changes are listed immediately. A longer list is collapsed. */
const FEW_CHANGES = 3;

/** @param {ChangeKind} kind */
export const changeWord = (kind) => (kind === 'removed' ? 'deleted' : kind);

/** @param {Record<ChangeKind, number>} counts */
export function countsText(counts) {
  const parts = KINDS.filter((kind) => counts[kind]).map((kind) => `${counts[kind]} ${changeWord(kind)}`);
  return parts.join(', ') || 'Same files';
}

/**
 * @param {Comparison} comparison
 * @returns {Promise<Change[]>}
 */
export function changesOf({ older, newer, inside }) {
  return get('diff', { old: exactReference(older, inside), new: exactReference(newer, inside) });
}

/**
 * Lists the changes, each with a link to a version that has the file.
 * @param {Comparison} comparison
 */
async function changeList(comparison) {
  const { older, newer, inside, current } = comparison;
  /** @param {Change} line */
  const row = ({ change, path, from }) => {
    const file = [...inside, ...path.split('/')];
    const version = change === 'removed' ? older : newer;
    const href = current && version === newer ? entryAddress(current, file) : versionAddress(version, file);
    return h('li', {}, h('span', { 'data-change': change }, capitalized(changeWord(change))), ' ',
      h('span', {}, h('a', { href }, path), from && ` from ${from}`));
  };
  const changes = await changesOf(comparison);
  return [changes.length ? longList(changes, row, { shown: 20 }, 'change-list') : note('Same files')];
}

/**
 * Returns the list of changes if there are only a few, and otherwise a summary that loads the list when expanded.
 * @param {Comparison} comparison
 * @param {Record<ChangeKind, number>} [counts] The counts for the whole stored name, which are an upper bound for a
 *   subfolder.
 * @returns {HTMLElement}
 */
export function changeSummary(comparison, counts) {
  const total = counts ? KINDS.reduce((sum, kind) => sum + counts[kind], 0) : Infinity;
  if (total <= FEW_CHANGES) return awaited(changeList(comparison));
  const title = counts && !comparison.inside.length ? countsText(counts) : 'What changed';
  const details = h('details', {}, h('summary', {}, title));
  details.addEventListener('toggle', () => details.append(awaited(changeList(comparison))), { once: true });
  return details;
}
