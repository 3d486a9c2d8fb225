// Lists the friends whose backups this machine keeps, and offers a friend space.
import { actionButton, notify, openDialog } from './dialog.js';
import { copyField } from './links.js';
import { formatSize, formatTime, get, h, post } from './node.js';
import { capitalized, note, record, reloader, showDialog, withCode } from './parts.js';
import { session } from './permissions.js';
import { optional, textField } from './questions.js';

/**
 * @typedef {object} Friend
 * @property {string} name
 * @property {'offered' | 'keeping' | 'suspended' | 'relaying'} state
 * @property {number} used
 * @property {number} size
 * @property {number} port
 * @property {string | null} written
 * @property {string | null} dir
 * @property {string} [apart_since]
 * @property {string} [problem]
 */

const STATES = {
  offered: 'The code has not been used yet.',
  keeping: '',
  suspended: 'After the rewind, it needs a new code.',
  relaying: 'This machine only relays the connection.',
};

const list = h('div');

/** @param {{ name: string, size?: string, path?: string }} asked */
async function makeCode(asked) {
  const [{ name, code, port, public: isPublic, warnings = [] }] = await post('friend-add', asked);
  reloadFriends();
  const forward = `The code has no public address. Unless you share a network or VPN, forward TCP and UDP port ${port} `
    + 'to this machine in your router, and give your friend your public address with that port.';
  return () => showDialog(`Code for ${name}`,
    h('p', {}, 'Send it to your friend privately. They paste it under Machines, Add a backup.'),
    copyField(code, 'Code'),
    isPublic ? null : note(forward),
    ...warnings.map((/** @type {string} */ text) => h('p', { class: 'warning' }, withCode(`${capitalized(text)}.`))));
}

function offerSpace() {
  const name = textField({ name: 'name', required: true, placeholder: 'neighbours' });
  const size = textField({ name: 'size', required: true, type: 'number', min: 0.001, step: 'any', placeholder: '500' });
  const path = textField({ name: 'path', placeholder: 'Beside this machine\'s copies' });
  const content = [
    note('Your friend\'s backup is encrypted. Neither of you can see the other\'s files.'),
    h('label', { class: 'labelled' }, 'Name of the friend', name),
    h('label', { class: 'labelled' }, 'Space in GiB', size),
    h('label', { class: 'labelled' }, 'Folder (optional)', path),
  ];
  openDialog('Offer space to a friend', content, 'Show the code', async () => {
    const show = await makeCode({ name: name.value, size: `${size.value}GiB`, path: optional(path) });
    // This dialog is closed first, so that the next dialog returns the focus to the page when it closes.
    name.closest('dialog')?.close();
    show();
  });
}

/** @param {Friend} friend */
function askToRemove({ name, state, used }) {
  const loses = state === 'keeping' || state === 'suspended';
  const effect = loses ? `This permanently deletes their backup (${formatSize(used)}).` : 'Their code stops working.';
  openDialog(`Remove ${name}?`, h('p', { class: loses && 'warning' }, effect), 'Remove', async () => {
    const [{ deleted }] = await post('friend-rm', { name });
    notify(`Removed ${name}. ${deleted ? 'Their backup is deleted.' : 'No files were deleted.'}`, []);
    reloadFriends();
  });
}

/** @param {Friend} friend */
function friendRow(friend) {
  const { name, state, used, size, written, dir, apart_since: apartSince, problem } = friend;
  const sentences = [
    dir && (problem ? `${capitalized(problem)}.` : `Uses ${formatSize(used)} of ${formatSize(size)}.`),
    STATES[state],
    written && `Last written: ${formatTime(written)}.`,
    apartSince && `Not connected since ${formatTime(apartSince)}.`,
  ];
  const actions = [
    dir ? actionButton('Show a code', async () => (await makeCode({ name }))()) : null,
    actionButton('Remove', () => askToRemove(friend), { class: 'quiet' }),
  ];
  return record({
    key: `${name} ${state}`,
    text: [h('strong', {}, name), note(sentences.filter(Boolean).join(' ')), dir && note(dir)],
    actions: session.local ? actions : [],
  });
}

export const reloadFriends = reloader(list, async () => {
  const friends = session.owner ? await get('friend') : [];
  if (!friends.length) return [note('This machine keeps no friend\'s backup.')];
  return [h('ul', { class: 'records' }, friends.map(friendRow))];
});

export const friendsSection = h('div', { id: 'friends', class: 'topic', hidden: !session.owner },
  h('h3', {}, 'Friends'), session.local ? actionButton('Offer space to a friend', offerSpace) : null, list);
