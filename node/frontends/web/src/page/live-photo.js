// A Live Photo is one tile and two files. What is done to the tile is done to both.
import { actionButton } from './dialog.js';
import { downloadZip } from './file-actions.js';
import { exactReference, nameOf } from './stored.js';

/** @import { Item } from './items.js' */
/** @import { Stored } from './stored.js' */

/**
 * Returns the files that a tile stands for. Of the video, only the path is known.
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
 * Returns the address of the video, which lies beside the picture.
 * @param {Item} item
 */
export const motionUrl = ({ motion, original = '' }) => original.replace(/[^/]*$/, encodeURIComponent(motion ?? ''));
