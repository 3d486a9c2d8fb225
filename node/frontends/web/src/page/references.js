// Builds references to versions, and looks up their current state.
import { get } from './node.js';
import { browse } from './stored.js';

/** @import { Item, VersionId } from './reports.js' */

/**
 * Returns the reference that reads one version, or a path in it.
 * @param {VersionId} line
 * @param {string[]} inside
 */
export function exactReference({ publisher, name, version }, inside = []) {
  return [publisher, `${name}@${version}`, ...inside].join('/');
}

/**
 * @typedef {object} Timeline
 * @property {string} reference A reference to the whole timeline, with all its versions.
 * @property {string} target The reference to use for editing the current version.
 * @property {boolean} changeable
 * @property {(VersionId & { cid: string })[]} heads The current version, then those in conflict with it.
 */

/**
 * Returns the current state of the timeline that contains a version. A name alone is enough if it is unambiguous.
 * @param {Partial<VersionId> & { name: string }} line
 * @returns {Promise<Timeline>}
 */
export async function timelineOf({ name, publisher, version }) {
  const [found] = await get('entry', publisher ? { name, machine: publisher, version } : { name });
  if (!found) throw new Error(`${name} has been removed or renamed.`);
  return { ...found, heads: found.heads.map((/** @type {object} */ head) => ({ ...head, name })) };
}

/**
 * @param {string} reference
 * @returns {Promise<Item>}
 */
export const itemAt = (reference) => browse(reference, { limit: 0 });

/** @param {string} reference */
export function exists(reference) {
  return itemAt(reference).then(() => true, (error) => (error.kind === 'not_found' ? false : Promise.reject(error)));
}

/**
 * Returns where a folder is now, if it was renamed or moved away from `reference`.
 * @param {string} reference
 * @returns {Promise<string | null>}
 */
export async function followMove(reference) {
  if (await exists(reference)) return null;
  const [last] = await get('history', { reference, brief: true }).catch(() => []);
  let moved = last?.moved_to && reference.slice(0, -last.path.length) + last.moved_to;
  if (!moved) {
    // The reference begins with a machine, followed by the name.
    const parts = reference.split('/');
    const gone = (await get('ls-removed')).find((line) => line.moved_to && parts.slice(0, 2).includes(line.name));
    moved = gone && [gone.moved_to, ...parts.slice(parts.indexOf(gone.name) + 1)].join('/');
  }
  return moved && await exists(moved) ? moved : null;
}
