// The buttons for what can be done to stored files and folders. What the daemon would refuse gets none.
import { actionButton, notify } from './dialog.js';
import { move, rename } from './edits.js';
import { contentUrl, h, post } from './node.js';
import { readOnly, seesAll, session } from './permissions.js';
import { shareButton } from './share.js';
import { contentReference, exactReference, lastingReference, nameOf } from './stored.js';
import { removeEntry, removeInside } from './trash.js';

/** @import { Actions } from './controls.js' */
/** @import { Stored } from './stored.js' */

/**
 * @param {string | null} reference A folder. Without one, `names` are whole references.
 * @param {string[]} names None stands for all.
 */
export async function downloadZip(reference, names) {
  const [{ url }] = await post('zip', { reference, names });
  // Navigating there would interrupt uploads and live updates.
  h('a', { href: url, download: true }).click();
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
 * @param {Stored[]} chosen Items of one folder, or one whole name.
 * @param {() => unknown} done Called when they are no longer where they were.
 * @returns {Actions}
 */
export function editActions(chosen, done) {
  const [{ entry, inside, refusal }] = chosen;
  const isWhole = inside.length === 0;
  // Under another name, the folder would be out of this login's sight.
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
