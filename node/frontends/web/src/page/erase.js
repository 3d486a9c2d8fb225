// Erases a file or subfolder from all history, and lists what the unfinished erasures wait for.
import { actionButton, notify, openDialog } from './dialog.js';
import { formatSize, formatTime, get, h, plural, post } from './node.js';
import { note, peerNames, record, reloader } from './parts.js';
import { session } from './permissions.js';

/** @import { Peer } from './reports.js' */
/** @typedef {{ machine: Peer, reason: string, online: boolean }} Wait */

/**
 * @typedef {object} ErasePlan
 * @property {string[]} paths
 * @property {number} versions
 * @property {boolean} current
 * @property {number} bytes
 * @property {string[]} same_content
 * @property {string[]} related
 * @property {string[]} former_holders
 * @property {boolean} searched_all
 * @property {string[]} pins
 * @property {string[]} revoked_links
 * @property {Peer[]} departed
 * @property {{ id: string, begun_by: Peer, paths: string[] }[]} requests
 */

/** The maximum number of paths that one sentence names. */
const MAX_NAMED = 10;

/** @type {Record<string, string>} */
const WAITS = {
  confirmation: 'someone must agree in its dashboard, or its trash period must end',
  own_versions: 'it is rewriting its versions',
  other_versions: 'it needs the rewritten versions of the other machines',
  departed_versions: 'the versions of a machine that has left must expire',
  unreadable: 'it cannot read a version',
  revived: 'a change made there has brought the file back, so erase it again',
  pin: 'a pin keeps the content',
  backup: 'its backup must run',
  friend: 'a friend holds what is deleted from a backup for 30 days',
  freeing: 'it overwrites the data when its grace period ends',
  append_only: 'its append-only backup keeps the file',
};

/**
 * @param {string} lead
 * @param {string[]} items
 */
function listing(lead, items) {
  const rest = items.length > MAX_NAMED ? ` and ${items.length - MAX_NAMED} more` : '';
  return items.length ? h('p', {}, `${lead}: ${items.slice(0, MAX_NAMED).join(', ')}${rest}.`) : null;
}

/** @param {ErasePlan} plan */
function describe({ paths: [path = 'the file', ...formerPaths], versions, current, bytes, ...plan }) {
  return [
    h('p', {}, `This removes ${path} from ${plural(versions, 'version')}`,
      current ? ', including the current one,' : '',
      ` and from the backups. It frees up to ${formatSize(bytes)} per copy.`),
    ...plan.requests.map((request) => h('p', {}, `This was requested on ${peerNames([request.begun_by])}.`)),
    listing('Its former paths and conflict copies are erased too', formerPaths),
    listing('These current files have the same content, and stay', plan.same_content),
    listing('Not erased, but may hold a copy, perhaps only in history (erasing one deletes its current file too)',
      plan.related),
    listing('Earlier versions at this path stay, because they were moved or copied to these files',
      plan.former_holders),
    plan.searched_all ? null : h('p', {}, 'The search for files with the same content is incomplete.'),
    plan.revoked_links.length ? h('p', {}, 'Its share links are revoked.') : null,
    plan.pins.length ? h('p', {}, 'A pin keeps the content until you unpin it.') : null,
    listing('Nothing is erased from machines that have left', plan.departed.map((peer) => peerNames([peer]))),
    h('p', { class: 'warning' }, 'This cannot be undone. If the file held a password or a key, change it.'),
  ];
}

/**
 * Shows what an erasure would do, and asks whether to go on.
 * @param {string} title
 * @param {{ reference: string, confirm?: boolean }} asked With `confirm`, only what another machine has asked for.
 * @param {() => unknown} [done]
 */
export async function askToErase(title, asked, done) {
  let [plan] = await post('erase-preview', asked);
  // Each request gets its own question, because one of them may be an intruder's.
  const [first, ...others] = plan.requests;
  if (others.length) [plan] = await post('erase-preview', { ...asked, confirm: true, only: [first.id] });
  // If that erasure finishes meanwhile, the request must not begin one that the user has not seen.
  const request = first ? { ...asked, confirm: true, only: [first.id] } : asked;
  openDialog(title, describe(plan), 'Erase', async () => {
    const lines = await post('erase', request);
    const isFinished = !lines[0].waits_for.length;
    notify(isFinished ? 'It is erased.' : 'The erasure has begun. Trash shows what it still waits for.', lines);
    reloadErasures();
    done?.();
  });
}

/**
 * @param {string} reference
 * @param {string} name
 * @param {() => unknown} [done]
 */
export function eraseButton(reference, name, done) {
  const ask = () => askToErase(`Erase ${name} from all history?`, { reference }, done);
  return session.owner ? actionButton('Erase', ask, { class: 'quiet removal', 'aria-label': `Erase ${name}` }) : null;
}

/** @param {{ name: string, time: string, begun_by: Peer, waits_for: Wait[] }} erasure */
function erasureRow({ name, time, begun_by: begunBy, waits_for: waits }) {
  const waitNote = (/** @type {Wait} */ { machine, reason, online }) => (
    note(`Waiting for ${peerNames([machine])}${online ? '' : ' (offline)'}: ${WAITS[reason]}.`));
  const origin = ` · begun ${formatTime(time)} on ${peerNames([begunBy])}`;
  return record({ text: [h('strong', {}, `Erasure in ${name}`), origin, ...waits.map(waitNote)] });
}

export const erasuresSection = h('div', { id: 'erasures' });

export const reloadErasures = reloader(erasuresSection, async () => {
  const erasures = session.owner ? await get('erasures') : [];
  // The list stays when it is empty, so that the next reload does not show "Loading".
  const attributes = { class: 'records', 'aria-label': 'Unfinished erasures', hidden: !erasures.length };
  return [h('ul', attributes, erasures.map(erasureRow))];
});
