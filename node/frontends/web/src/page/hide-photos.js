// Hides a folder from Photos by adding a `.nomedia` file, which syncs to all machines and which Android also honours.
import { actionButton, notify } from './dialog.js';
import { h, post } from './node.js';
import { showDialog } from './parts.js';
import { readOnly } from './permissions.js';
import { browse, exactReference, nameOf } from './stored.js';

/** @import { Stored } from './stored.js' */

const MARK = '.nomedia';

/** @param {Stored} folder */
const targetOf = ({ entry, inside }) => [entry.target, ...inside].join('/');

/** @param {Stored} folder */
async function reveal(folder) {
  await post('rm', { references: [`${targetOf(folder)}/${MARK}`] });
  notify(`${nameOf(folder)} is shown in Photos again.`, []);
}

/** @param {Stored} folder */
async function hide(folder) {
  if (folder.refusal) {
    showDialog(`Hide ${nameOf(folder)} from Photos`, h('p', {}, folder.refusal),
      h('p', {}, 'Put an empty file named ', h('code', {}, MARK), ' in its source folder.'));
    return;
  }
  const into = targetOf(folder);
  const id = crypto.getRandomValues(new Uint32Array(4)).join('-');
  const query = new URLSearchParams({ into, path: MARK, size: '0' });
  const sent = await fetch(`api/v1/uploads/${id}?${query}`, { method: 'PUT' });
  if (!sent.ok) throw new Error((await sent.json()).error.message);
  /** @type {{ outcome: string, message?: string }[]} */
  const [line] = await post('uploads', { into, ids: [id] });
  if (['failed', 'unknown'].includes(line.outcome)) throw new Error(line.message ?? 'Hiding failed. Try again.');
  notify(`${nameOf(folder)} is hidden from Photos. Its files are not deleted.`, [], () => reveal(folder));
}

/**
 * Returns the button that hides a folder, or shows it again.
 * @param {Stored} folder
 */
export async function photosAction(folder) {
  if (readOnly || folder.item.kind !== 'directory' || !folder.entry.isCurrent) return null;
  const isHidden = await browse(`${exactReference(folder)}/${MARK}`, { limit: 0 }).then(() => true, () => false);
  if (!isHidden) return actionButton('Hide from Photos', () => hide(folder));
  return folder.refusal ? null : actionButton('Show in Photos', () => reveal(folder));
}

/**
 * @param {Stored} photo
 * @param {() => void} leave Closes the viewer.
 */
export function hideFolderAction(photo, leave) {
  const folder = { ...photo, inside: photo.inside.slice(0, -1) };
  return !readOnly && actionButton('Hide its folder from Photos', async () => {
    await hide(folder);
    if (!folder.refusal) leave();
  });
}
