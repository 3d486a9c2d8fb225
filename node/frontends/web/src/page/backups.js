// Shows the backups of all machines, and adds one from this machine to a disk or to a friend.
import { actionButton, notify, openDialog } from './dialog.js';
import { copyField } from './links.js';
import { choice } from './login-form.js';
import { formatSize, formatTime, h, post } from './node.js';
import { note, record, redraw, showDialog, withCode } from './parts.js';
import { session } from './permissions.js';
import { optional, textField } from './questions.js';
import { diskBrowser } from './sync-start.js';

/**
 * @typedef {object} Backup
 * @property {string} name
 * @property {string} peer_id
 * @property {string} label
 * @property {string | null} [target]
 * @property {string | null} complete_as_of
 * @property {string | null} checked
 * @property {string} state
 * @property {string[]} [left_out]
 * @property {string} [problem]
 * @property {{ bytes: number, total_bytes: number | null }} [progress]
 */

/** @type {Record<string, string | undefined>} */
const TROUBLE = { behind: 'is behind', incomplete: 'is incomplete', failed: 'has failed', damaged: 'is damaged' };

/** @param {Backup} backup */
function describe({ name, label, complete_as_of: time, checked, state, left_out: leftOut = [], problem, progress }) {
  const trouble = TROUBLE[state];
  let date = 'has not completed a run yet';
  if (time) date = `${trouble ? 'was last complete at' : 'is complete as of'} ${formatTime(time)}`;
  const sentences = [`${name} on ${label} ${trouble ? `${trouble}, and ` : ''}${date}.`];
  sentences.push(...leftOut.map((what) => `It excludes ${what}.`));
  if (checked) sentences.push(`Last checked: ${formatTime(checked)}.`);
  if (problem) sentences.push(`Cause: ${problem}.`);
  if (progress?.total_bytes) {
    sentences.push(`In progress: ${formatSize(progress.bytes)} of ${formatSize(progress.total_bytes)}.`);
  }
  return sentences.join(' ');
}

/**
 * @typedef {object} AddedBackup
 * @property {string} name
 * @property {string | null} password
 * @property {boolean} recoverable
 * @property {boolean} shares_disk
 * @property {string} [recovery_file]
 */

/** @param {AddedBackup} added */
function showAdded({ name, password, recoverable, shares_disk: sharesDisk, recovery_file: recoveryFile }) {
  const warning = (/** @type {string} */ text) => h('p', { class: 'warning' }, text);
  showDialog(`The backup ${name} is set up`,
    h('p', {}, 'Its first run has begun. The list of backups shows when it is complete.'),
    sharesDisk ? warning('It is on the same disk as this machine\'s copies. Is the backup disk plugged in?') : null,
    recoverable
      ? h('p', {}, 'Your recovery code opens it. Keep that code outside your home.')
      : warning('After a fire, only this password opens it. Keep a copy on paper, outside your home.'),
    recoveryFile ? warning(`The recovery code is still in ${recoveryFile}, where a fire would destroy it.`) : null,
    password && copyField(password, 'Password'),
    password && recoverable ? note('Only restic needs this password.') : null);
}

function addBackup() {
  const name = textField({ name: 'name', required: true, placeholder: 'usb-disk' });
  const path = textField({ name: 'path', placeholder: '/media/disk/backup' });
  const code = textField({ name: 'code' });
  const connect = textField({ name: 'connect', placeholder: 'home.example.org:4243' });
  const recovery = textField({ name: 'recovery' });
  const onDisk = h('div', {},
    h('label', { class: 'labelled' }, 'An empty or new folder on the disk', path), diskBrowser(path));
  const atFriend = h('div', { hidden: true }, h('label', { class: 'labelled' }, 'The code from your friend', code),
    h('label', { class: 'labelled' }, 'Their address, if they gave you one', connect));
  const onchange = () => {
    onDisk.hidden = !disk.checked;
    atFriend.hidden = disk.checked;
  };
  const disk = h('input', { type: 'radio', name: 'place', checked: true, onchange });
  const content = [
    note('Everything is backed up every hour, encrypted.'),
    h('label', { class: 'labelled' }, 'Name of the backup', name),
    choice(disk, 'To a disk on this machine'),
    choice(h('input', { type: 'radio', name: 'place', onchange }), 'To a friend'),
    onDisk,
    atFriend,
    h('label', { class: 'labelled' }, 'Recovery code (optional)', recovery),
    note('With it, you have no further password to keep.'),
  ];
  openDialog('Add a backup', content, 'Back up', async () => {
    const place = disk.checked ? { path: path.value } : { code: code.value, connect: optional(connect) };
    const [added] = await post('backup-add', { name: name.value, ...place, recovery: optional(recovery) });
    // This dialog is closed first, so that the next dialog returns the focus to the page when it closes.
    name.closest('dialog')?.close();
    showAdded(added);
  });
}

/** @param {string} name */
async function runNow(name) {
  notify(`Backing up to ${name} …`, []);
  const lines = await post('backup-run', { name });
  const isComplete = !lines[0].lacking.length && !lines[0].unsaved?.length;
  notify(isComplete ? `The backup ${name} is up to date.` : `The backup ${name} has run, but is incomplete.`, lines);
}

/** @param {string} name */
function askToStop(name) {
  const effect = h('p', {}, 'Nothing in it is deleted, but later changes are not backed up there.');
  openDialog(`Stop the backup ${name}?`, effect, 'Stop', async () => {
    const [{ password }] = await post('backup-rm', { name });
    notify(`The backup ${name} is stopped.`, []);
    if (!password) return;
    showDialog(`Password of ${name}`, note('This machine no longer keeps it.'), copyField(password, 'Password'));
  });
}

/**
 * @param {Backup} backup
 * @param {boolean} isOwn
 */
function backupRow(backup, isOwn) {
  const { name, target, state } = backup;
  return record({
    key: name,
    attention: state in TROUBLE,
    text: [...withCode(describe(backup)), target ? note(target) : null],
    actions: [
      isOwn && session.owner ? actionButton('Back up now', () => runNow(name)) : null,
      isOwn && session.local ? actionButton('Stop', () => askToStop(name), { class: 'quiet' }) : null,
    ],
  });
}

const body = h('div');
export const backupsSection = h('div', { id: 'backups', class: 'topic' },
  h('h3', {}, 'Backups'), session.local ? actionButton('Add a backup', addBackup) : null, body);

/** @param {{ backups: Backup[], peer_id: string }} status */
export function showBackups({ backups, peer_id: own }) {
  const rows = backups.map((backup) => backupRow(backup, backup.peer_id === own));
  const where = session.local ? '' : ' Add one in a browser on the machine itself.';
  const none = note(`There is no backup outside your machines.${where}`);
  redraw(body, [rows.length ? h('ul', { class: 'records' }, rows) : none]);
}
