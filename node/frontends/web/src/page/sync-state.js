// Shows the state of synced folders on all machines, with controls for this machine's folders.
import { actionButton, notify, openDialog } from './dialog.js';
import { answerButtons } from './folder-questions.js';
import { byId, formatTime, h, plural, post } from './node.js';
import { capitalized, note, peerNames, record, redraw, withCode } from './parts.js';
import { session } from './permissions.js';
import { itemAt } from './references.js';
import { askFolderToSync } from './sync-start.js';

/** @import { FolderState, LocalFolder, Machine, Status } from './reports.js' */
/** @typedef {{ machine: Machine, folder: FolderState, local?: LocalFolder }} Place */

/** @type {Record<string, string>} The labels of the states that need no attention, in order of display priority. */
const CALM_STATES = { saving: 'Syncing', paused: 'Paused', in_step: 'Up to date' };
const MAX_SKIPPED = 3;

/** @type {Place[]} */
let places = [];
let isPrivate = true;
/** @type {WeakMap<Element, () => void>} The function that redraws each element of class `sync-live`. */
const painters = new WeakMap();

export const canSync = () => Boolean(session.local);
export const syncFolderDialog = () => askFolderToSync(isPrivate);

const ownList = h('div');
export const ownFoldersSection = h('div', { id: 'own-folders', class: 'topic' },
  h('h3', {}, 'Synced folders'), canSync() ? actionButton('Sync a folder', syncFolderDialog) : null, ownList);

/** @param {Place} place */
const needsAttention = ({ folder }) => !(folder.state in CALM_STATES);

/** @param {Place} place */
const isOff = ({ machine }) => !machine.this && !machine.connected;

/**
 * Returns why a folder of this machine is not up to date although it has nothing left to sync, or null.
 * @param {Place} place
 */
function shortfall({ local }) {
  if (local?.state !== 'in_step') return null;
  if (local.differing?.length) return 'Differs from the store';
  return local.local_only ? 'Waiting for a second copy' : null;
}

/** @param {string} name */
const placesOf = (name) => places.filter(({ folder }) => folder.name.normalize() === name.normalize());

/**
 * Returns the most important status message for a folder's row, and its CSS class.
 * @param {Place[]} all
 */
function headline(all) {
  const names = (/** @type {Place[]} */ some) => peerNames(some.map(({ machine }) => machine));
  const troubled = all.find(needsAttention);
  if (troubled) return [`On ${names([troubled])}: ${troubled.folder.summary}`, 'warning'];
  const local = all.find((place) => place.local)?.local;
  const conflicts = (local ?? all.find((place) => !isOff(place))?.folder)?.conflicts;
  if (conflicts) return [plural(conflicts, 'conflict'), 'warning'];
  if (local?.skipped.length) return [`Skipped ${local.skipped[0].path}: ${local.skipped[0].reason}`, 'warning'];
  const lacking = all.map(shortfall).find(Boolean);
  if (lacking) return [lacking, 'muted'];
  for (const [state, words] of Object.entries(CALM_STATES)) {
    const some = all.filter((place) => !isOff(place) && place.folder.state === state);
    if (some.length) return [`${words} on ${names(some)}`, state === 'in_step' ? 'good' : 'muted'];
  }
  return [`Synced with ${names(all)}, currently offline`, 'muted'];
}

/** @param {LocalFolder} folder */
function controls(folder) {
  const { name, path, state } = folder;
  if (!canSync()) return answerButtons(folder);
  const paused = state !== 'paused';
  const toggle = async () => {
    notify(`${paused ? 'Paused' : 'Resumed'} ${name}.`, await post('folder-pause', { name, paused }));
  };
  const effect = `The files in ${path} and the stored versions are kept. Later changes will not be saved.`;
  const stop = () => openDialog(`Stop syncing ${name}?`, h('p', {}, effect), 'Stop syncing', async () => {
    notify(`${name} is no longer synced on this machine.`, await post('folder-stop', { name }));
  });
  return [
    ...answerButtons(folder),
    actionButton(paused ? 'Pause' : 'Resume', toggle),
    actionButton('Stop syncing', stop, { class: 'quiet' }),
  ];
}

/** @param {LocalFolder} folder */
function localNotes({ path, two_way: twoWay, pending, conflicts, unwatched, skipped, warnings = [] }) {
  return [
    note(`${twoWay ? 'Two-way sync with' : 'Backup of'} ${path}`,
      pending ? ` · ${plural(pending, 'change')} waiting` : null,
      conflicts ? [' · ', h('a', { href: '#conflicts' }, plural(conflicts, 'conflict'))] : null),
    unwatched ? note(`Changes are found by scanning, because ${unwatched}`) : null,
    ...warnings.map((warning) => note(warning)),
    ...skipped.slice(0, MAX_SKIPPED).map((file) => note(`Skipped ${file.path}: ${file.reason}`)),
    skipped.length > MAX_SKIPPED ? note('More files were skipped.') : null,
  ];
}

/**
 * @param {Place} place
 * @param {string} title
 */
function placeRow(place, title) {
  const { machine, folder, local } = place;
  const attention = needsAttention(place);
  const saved = folder.last_save ? `; last change ${formatTime(folder.last_save)}` : '';
  const state = attention ? capitalized(folder.summary) : (shortfall(place) ?? CALM_STATES[folder.state]) + saved;
  return record({
    key: `${folder.state}/${folder.name}`,
    attention,
    text: [
      h('strong', {}, title), ' · ', ...withCode(state),
      isOff(place) ? note(`As of ${formatTime(machine.last_seen)}, when it was last connected.`) : null,
      attention && !local ? note(`This can only be resolved on ${peerNames([machine])}.`) : null,
      ...(local ? localNotes(local) : []),
    ],
    actions: local && controls(local),
  });
}

/**
 * Fills `element` now, and again after each status update for as long as it is on the page.
 * @param {HTMLElement} element
 * @param {() => import('./parts.js').Child[]} content
 */
function keptCurrent(element, content) {
  const paint = () => redraw(element, content());
  element.classList.add('sync-live');
  painters.set(element, paint);
  paint();
  return element;
}

/**
 * Returns a folder's state in a few words, for its row.
 * @param {string} name
 */
export function syncState(name) {
  return keptCurrent(h('span', { class: 'sync-state' }), () => {
    const all = placesOf(name);
    if (!all.length) return [];
    const [text, style] = headline(all);
    return [h('span', { class: style, title: text }, text)];
  });
}

/**
 * Returns a folder's state on each machine that syncs it, for its page.
 * @param {string} name
 */
export function syncPanel(name) {
  let isWritableFolder = false;
  const panel = keptCurrent(h('div', { class: 'sync-panel' }), () => {
    const all = placesOf(name);
    const rows = all.map((place) => placeRow(place, place.local ? 'This machine' : peerNames([place.machine])));
    const canJoin = isWritableFolder && isPrivate && !all.some(({ local }) => local);
    const join = () => askFolderToSync(true, name);
    return [
      rows.length ? h('ul', { class: 'records', 'aria-label': 'Machines that sync this folder' }, rows) : null,
      canJoin ? actionButton('Sync to this machine', join, { class: 'show-more' }) : null,
    ];
  });
  /** @param {import('./reports.js').Item} item */
  const offer = ({ kind, refusal }) => {
    isWritableFolder = kind === 'directory' && !refusal;
    painters.get(panel)?.();
  };
  // The lookup fails for an ambiguous name, which cannot be synced either, so the error is ignored.
  if (canSync()) itemAt(name).then(offer, () => {});
  return panel;
}

/** @param {Status} status */
export function showSyncStates(status) {
  isPrivate = status.private;
  places = status.machines.filter(({ state }) => state !== 'excluded').flatMap((machine) => (machine.this
    ? (status.folders ?? []).map((folder) => ({ machine, folder, local: folder }))
    : machine.folders.map((folder) => ({ machine, folder }))));
  for (const element of document.querySelectorAll('.sync-live')) painters.get(element)?.();

  const own = places.filter(({ local }) => local);
  const row = (/** @type {Place} */ place) => placeRow(place, place.folder.name);
  redraw(ownList, [own.length ? h('ul', { class: 'records' }, own.map(row)) : note('No folders are synced here.')]);

  // Folders that need attention are also listed separately, because a folder that was never saved, or whose name was
  // removed, has no row in the file list.
  const questions = /** @type {HTMLElement} */ (byId('synced'));
  redraw(questions, own.filter(needsAttention).map(row));
  questions.hidden = !questions.hasChildNodes();
}
