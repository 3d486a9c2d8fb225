// The action buttons for stored files and folders. Actions that the daemon would refuse are not offered.
import { actionButton, notify } from './dialog.js';
import { move, rename } from './edits.js';
import { eraseButton } from './erase.js';
import { base, contentUrl, h, post } from './node.js';
import { readOnly, seesAll, session } from './permissions.js';
import { shareButton } from './share.js';
import { contentReference, exactReference, lastingReference, nameOf } from './stored.js';
import { removeEntry, removeInside } from './trash.js';

/** @import { Actions } from './controls.js' */
/** @import { Stored } from './stored.js' */

/**
 * @param {string | null} reference The folder that contains `names`. If null, `names` are full references.
 * @param {string[]} names The items to include. An empty list includes everything.
 */
export async function downloadZip(reference, names) {
  const [{ url }] = await post('zip', { reference, names });
  // Navigating to the URL would interrupt uploads and live updates, so a download link is clicked instead.
  h('a', { href: base + url, download: true }).click();
}

/**
 * @param {Stored} stored
 * @returns {HTMLElement | null}
 */
export function downloadAction(stored) {
  const { kind } = stored.item;
  if (kind === 'directory') return actionButton('Download as ZIP', () => downloadZip(exactReference(stored), []));
  const href = contentUrl(contentReference(stored), { download: true });
  return kind === 'file' ? h('a', { class: 'button', href, download: true }, 'Download') : null;
}

/** @param {Stored} stored */
export function shareAction(stored) {
  if (readOnly || !['file', 'directory'].includes(stored.item.kind)) return null;
  return shareButton(stored.entry.isCurrent ? lastingReference(stored) : exactReference(stored), nameOf(stored));
}

/** @param {Stored} stored */
export function pinAction({ entry, inside }) {
  const pin = async () => notify(`Pinned ${entry.name}.`, await post('pin', { reference: entry.cid }));
  const title = 'Keep a whole copy on the machine that serves this page';
  return !inside.length && session.owner === true && actionButton('Pin', pin, { title });
}

/**
 * @param {Stored} stored
 * @param {() => unknown} done
 */
export function eraseAction(stored, done) {
  const { entry, inside } = stored;
  return inside.length > 0 && Boolean(entry.target) && eraseButton(lastingReference(stored), nameOf(stored), done);
}

/**
 * @param {Stored[]} chosen Items of one folder, or a single top-level item.
 * @param {() => unknown} done Called after the items have been renamed, moved or removed.
 * @returns {Actions}
 */
export function editActions(chosen, done) {
  const [{ entry, inside, refusal }] = chosen;
  const isWhole = inside.length === 0;
  // A limited login cannot edit a top-level folder, because it would lose access to the folder under another name.
  if (readOnly || (isWhole && !seesAll)) return [];
  const remove = async () => {
    await (isWhole ? removeEntry(entry) : removeInside(entry, inside.slice(0, -1), chosen.map(nameOf)));
    done();
  };
  const canRename = !refusal && chosen.length === 1;
  const canMove = !refusal && !(isWhole && entry.kind === 'encrypted');
  const canRemove = isWhole ? entry.changeable && entry.isCurrent : !refusal;
  return [
    canRename && actionButton('Rename', () => rename(chosen[0], done), { 'aria-keyshortcuts': 'F2' }),
    canMove && actionButton('Move', () => move(chosen, done)),
    canRemove && actionButton('Remove', remove, { class: 'removal', 'aria-keyshortcuts': 'Delete' }),
  ];
}
