// Handles Live Photos, which are shown as one tile but consist of two files. Actions on the tile apply to both files.
import { actionButton } from './dialog.js';
import { downloadZip } from './file-actions.js';
import { exactReference, nameOf } from './stored.js';

/** @import { Item } from './items.js' */
/** @import { Stored } from './stored.js' */

/**
 * Returns the files that a tile represents. For the video, only the path is valid: its CID and size are placeholders.
 * @param {Stored & {item: Pick<Item, 'motion'>}} stored
 * @returns {Stored[]}
 */
export function filesOf(stored) {
  const name = stored.item.motion;
  if (!name) return [stored];
  const item = { name, kind: 'file', cid: '', size: 0 };
  return [stored, { ...stored, inside: [...stored.inside.slice(0, -1), name], item }];
}

/** @param {Stored} stored */
export function downloadBothAction(stored) {
  const names = filesOf(stored).map(nameOf);
  const folder = exactReference({ ...stored, inside: stored.inside.slice(0, -1) });
  return names.length > 1 && actionButton('Download with its video', () => downloadZip(folder, names));
}

/**
 * Returns the URL of a Live Photo's video, which is in the same folder as the picture.
 * @param {Item} item
 */
export const motionUrl = ({ motion, original = '' }) => original.replace(/[^/]*$/, encodeURIComponent(motion ?? ''));
