// Accepts files and folders that are dropped anywhere on the page.
import { notifyError } from './dialog.js';
import { byId, h, update } from './node.js';

/** @import { Chosen } from './upload-batch.js' */
/** @import { UploadTarget } from './add-menu.js' */

/** @param {FileSystemDirectoryEntry} folder */
async function listFolder(folder) {
  const reader = folder.createReader();
  const entries = [];
  for (;;) {
    /** @type {FileSystemEntry[]} Chromium returns only 100 entries per call. */
    const more = await new Promise((resolve, reject) => { reader.readEntries(resolve, reject); });
    if (!more.length) return entries;
    entries.push(...more);
  }
}

/**
 * Adds an entry and everything below it to `chosen`.
 * @param {FileSystemEntry} entry
 * @param {string} path
 * @param {Chosen} chosen
 */
async function collect(entry, path, chosen) {
  const unreadable = () => { throw new Error(`${path} cannot be read, so nothing was added.`); };
  if (entry.isFile) {
    const fileEntry = /** @type {FileSystemFileEntry} */ (entry);
    const file = await new Promise((resolve, reject) => { fileEntry.file(resolve, reject); }).catch(unreadable);
    chosen.files.push({ path, file });
    return;
  }
  const children = await listFolder(/** @type {FileSystemDirectoryEntry} */ (entry)).catch(unreadable);
  if (!children.length) chosen.emptyFolders.push(path);
  for (const child of children) await collect(child, `${path}/${child.name}`, chosen);
}

/**
 * Adds a folder that was picked, and everything below it, to `chosen`.
 * @param {FileSystemDirectoryHandle} folder
 * @param {string} path
 * @param {Chosen} chosen
 */
export async function collectPicked(folder, path, chosen) {
  let isEmpty = true;
  for await (const child of folder.values()) {
    isEmpty = false;
    const inside = `${path}/${child.name}`;
    if (child instanceof FileSystemFileHandle) chosen.files.push({ path: inside, file: await child.getFile() });
    else await collectPicked(/** @type {FileSystemDirectoryHandle} */ (child), inside, chosen);
  }
  if (isEmpty) chosen.emptyFolders.push(path);
  return chosen;
}

/** @param {DataTransfer} transfer */
async function readDropped(transfer) {
  /** @type {Chosen} */
  const chosen = { files: [], emptyFolders: [] };
  // The items are read up front, because the browser clears `transfer.items` at the first `await`.
  const items = [...transfer.items].map((item) => ({ entry: item.webkitGetAsEntry(), file: item.getAsFile() }));
  for (const { entry, file } of items) {
    if (entry?.isDirectory) await collect(entry, entry.name, chosen);
    else if (file) chosen.files.push({ path: file.name, file });
  }
  return chosen;
}

/**
 * @param {() => UploadTarget} currentTarget
 * @param {(chosen: Chosen, target: UploadTarget) => void} add
 */
export function acceptDrops(currentTarget, add) {
  const overlay = /** @type {HTMLElement} */ (byId('drop'));
  // Drags that start within the page are marked with this type, because a dragged picture also counts as a file.
  const ownType = 'application/x-p2p-node';
  addEventListener('dragstart', (event) => event.dataTransfer?.setData(ownType, 'own'));
  /** @param {DataTransfer} transfer */
  const bringsFiles = ({ types }) => types.includes('Files') && !types.includes(ownType);

  addEventListener('dragover', (event) => {
    if (!event.dataTransfer || !bringsFiles(event.dataTransfer)) return;
    event.preventDefault();
    const { refusal, title } = currentTarget();
    event.dataTransfer.dropEffect = refusal ? 'none' : 'copy';
    update(overlay, [h('p', {}, refusal ?? `Drop to add to ${title ?? 'your files'}`)]);
    overlay.classList.toggle('refused', Boolean(refusal));
    overlay.hidden = false;
  });
  addEventListener('dragleave', (event) => {
    if (!event.relatedTarget) overlay.hidden = true;
  });
  addEventListener('drop', (event) => {
    overlay.hidden = true;
    if (!event.dataTransfer || !bringsFiles(event.dataTransfer)) return;
    event.preventDefault();
    // The target is read now, because the user may open another folder while a large drop is being read.
    const target = currentTarget();
    if (!target.refusal) readDropped(event.dataTransfer).then((chosen) => add(chosen, target), notifyError);
  });
}
