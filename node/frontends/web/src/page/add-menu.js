// The Add button, and the choice of destination for files that are picked with it or dropped on the page.
import { actionButton, notify, notifyError } from './dialog.js';
import { menuButton } from './controls.js';
import { h } from './node.js';
import { readOnly, seesAll, session } from './permissions.js';
import { canSync, syncFolderDialog } from './sync-state.js';
import { UploadBatch } from './upload-batch.js';
import { acceptDrops, collectPicked } from './upload-drop.js';
import { startUpload } from './upload-panel.js';

/** @import { Chosen } from './upload-batch.js' */
/**
 * @typedef {object} UploadTarget
 * @property {string | null} [into] The open folder's reference, or null in the list of all files.
 * @property {string} [title]
 * @property {string} [refusal] Why nothing can be added on this page.
 */

/** The destination of uploaded photos when no folder is open. */
const PHOTOS = { into: 'Photos', title: 'Photos', create: true };

/** @type {UploadTarget} */
let currentTarget = { into: null };

/** @param {UploadTarget} target */
export function setUploadTarget(target) {
  currentTarget = target;
}

/**
 * Groups paths by their top-level folder, and strips that folder from each path. Loose files have the key null.
 * @param {Chosen} chosen
 */
function splitByTopFolder({ files, emptyFolders }) {
  /** @type {Map<string | null, Chosen>} */
  const groups = new Map();
  /** @param {string | null} name */
  const groupOf = (name) => {
    const group = groups.get(name) ?? { files: [], emptyFolders: [] };
    groups.set(name, group);
    return group;
  };
  for (const { path, file } of files) {
    const slash = path.indexOf('/');
    groupOf(slash < 0 ? null : path.slice(0, slash)).files.push({ path: path.slice(slash + 1), file });
  }
  for (const path of emptyFolders) {
    const [top, ...inside] = path.split('/');
    const group = groupOf(top);
    if (inside.length) group.emptyFolders.push(inside.join('/'));
  }
  return groups;
}

/**
 * @param {Chosen} chosen
 * @param {UploadTarget} target
 */
function addFiles(chosen, { into, title }) {
  if (into) {
    startUpload(new UploadBatch(chosen, { into, title }));
    return;
  }
  for (const [name, group] of splitByTopFolder(chosen)) {
    startUpload(new UploadBatch(group, name ? { into: name.normalize(), title: name, create: true } : { into: null }));
  }
}

/**
 * Uploads photos without replacing existing files, because cameras reuse file names for different photos.
 * @type {typeof addFiles}
 */
function addPhotos(chosen, { into, title }) {
  startUpload(new UploadBatch(chosen, { ...(into ? { into, title } : PHOTOS), keepBoth: true }));
}

/**
 * @param {object} attributes
 * @param {typeof addFiles} add
 * @returns {() => void} opens the browser's file chooser
 */
function makeChooser(attributes, add, targetOf = () => currentTarget) {
  const input = h('input', { type: 'file', multiple: true, hidden: true, ...attributes });
  input.addEventListener('change', () => {
    const files = [...input.files].map((file) => ({ path: file.webkitRelativePath || file.name, file }));
    // Without this reset, choosing the same files again would not fire a `change` event.
    input.value = '';
    const target = targetOf();
    if (target.refusal) notifyError(new Error(target.refusal));
    else if (files.length) add({ files, emptyFolders: [] }, target);
  });
  document.body.append(input);
  return () => input.click();
}

const chooseFiles = makeChooser({ id: 'files' }, addFiles);
const choosePhotos = makeChooser({ id: 'photo-files', accept: 'image/*,video/*' }, addPhotos);
const chooseForPhotos = makeChooser({ id: 'for-photos', accept: 'image/*,video/*' }, addPhotos, () => ({}));
const chooseFilesOfFolder = makeChooser({ id: 'folder', webkitdirectory: true }, (chosen, target) => {
  notify('This browser does not report empty subfolders. To include them, drop the folder on this page.', []);
  addFiles(chosen, target);
});
acceptDrops(() => currentTarget, addFiles);

/** Uses the folder picker where the browser has it, because a file input omits empty subfolders. */
async function chooseFolder() {
  /** @type {(() => Promise<FileSystemDirectoryHandle>) | undefined} */
  const pick = Reflect.get(window, 'showDirectoryPicker');
  if (!pick) return chooseFilesOfFolder();
  const target = currentTarget;
  const folder = await pick().catch((error) => (error.name === 'AbortError' ? null : Promise.reject(error)));
  return folder && addFiles(await collectPicked(folder, folder.name, { files: [], emptyFolders: [] }), target);
}

/** Returns the button that uploads into the folder `Photos`, if this login may do that. */
export function addPhotosButton() {
  const isAllowed = !readOnly && (seesAll || session.login?.only.includes(PHOTOS.into));
  return isAllowed ? actionButton('Add photos', chooseForPhotos, { class: 'primary' }) : '';
}

/** @param {{ newFolder: () => unknown }} actions */
export function addButton({ newFolder }) {
  const button = menuButton('Add', () => [
    actionButton('Upload files', chooseFiles),
    actionButton('Upload photos', choosePhotos),
    actionButton('Upload a folder', chooseFolder),
    actionButton('New folder', newFolder),
    // Synced folders cannot be nested, so this is offered only at the top level.
    canSync() && !currentTarget.into && actionButton('Sync a folder', syncFolderDialog),
  ]);
  button.className = 'add primary';
  button.textContent = 'Add';
  return button;
}
