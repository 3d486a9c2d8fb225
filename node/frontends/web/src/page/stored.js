// Describes a stored file or folder, and makes the references that read, edit and share it.
import { contentUrl, get } from './node.js';
import { readOnly, seesAll } from './permissions.js';

/** @typedef {{kind: string, reference: string, target?: string, isCurrent: boolean, editable?: boolean}} Access */
/** @typedef {import('./reports.js').FoundEntry & Access} Entry A version of a name. */

/**
 * @typedef {object} Child
 * @property {string} name
 * @property {string} kind
 * @property {string} cid
 * @property {number} size
 * @property {string | null} [modified]
 * @property {string | null} [taken]
 * @property {boolean} [picture]
 */

/**
 * @typedef {object} Contents
 * @property {string | null} refusal
 * @property {number} total
 * @property {number} pictures
 * @property {number} undated
 * @property {number | null} index
 * @property {Child[]} entries
 */

/** @typedef {Child & Contents} Browsed */

/**
 * @typedef {object} Stored
 * @property {Entry} entry
 * @property {string[]} inside Its path within the entry.
 * @property {Child} item
 * @property {string | null} [refusal] Why it cannot be edited.
 */

/**
 * @param {string} reference
 * @param {Record<string, string | number | boolean>} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<Browsed>}
 */
export async function browse(reference, query, signal) {
  const [answer] = await get('browse', { reference, ...query }, signal);
  return { ...answer, refusal: readOnly ?? answer.refusal };
}

/**
 * @param {Stored} folder
 * @param {Child} item
 * @returns {Stored}
 */
export const childOf = (folder, item) => ({ ...folder, inside: [...folder.inside, item.name], item });

/** @param {Stored} stored */
export const nameOf = ({ entry, inside }) => inside.at(-1) ?? entry.name;

/**
 * Returns a reference to exactly this version.
 * @param {Stored} stored
 */
export const exactReference = ({ entry, inside }) => [entry.source, ...inside].join('/');

/**
 * Returns a reference that follows new versions.
 * @param {{entry: Pick<Entry, 'name' | 'reference' | 'target'>, inside: string[]}} stored
 */
export function lastingReference({ entry, inside }) {
  return [entry.target === entry.name ? entry.name : entry.reference, ...inside].join('/');
}

/** @param {Entry} entry */
const isReadByCid = ({ kind }) => seesAll && kind !== 'encrypted';

/**
 * Returns the reference for reading an item's content. It uses the CID where possible, because a CID can be cached and
 * stays valid after its version is dropped. An encryption key and an original file name can only be found by name.
 * @param {Stored} stored
 */
export function contentReference({ entry, inside }) {
  return [inside.length && isReadByCid(entry) ? entry.cid : entry.source, ...inside].join('/');
}

/**
 * Returns a thumbnail's URL, without the size parameter. It uses the CID where possible, so that the browser's cached
 * copy stays valid when the folder changes.
 * @param {Stored} stored
 */
export function thumbnailUrl(stored) {
  const reference = isReadByCid(stored.entry) ? stored.item.cid : exactReference(stored);
  return contentUrl(reference, { v: stored.item.cid }).replace('/content/', '/thumbnail/');
}

/**
 * Returns the reason why an entry cannot be edited, if there is one.
 * @param {Entry} entry
 * @param {string | null} [refusal] The daemon's reason.
 */
export function refusalOf(entry, refusal) {
  if (refusal || entry.editable) return refusal;
  if (!entry.target) return `${entry.name} was added without a name, so it cannot be changed.`;
  return entry.changeable ? 'Open the current version to change it.' : `${entry.name} was added by another machine.`;
}
