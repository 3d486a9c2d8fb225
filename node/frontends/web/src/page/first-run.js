// The second setup screen, shown over the dashboard: the recovery code, whether to keep copies, and which folders to
// sync.
import { actionButton, openDialog } from './dialog.js';
import { FolderQuestion } from './first-folders.js';
import { copyButton } from './links.js';
import { byId, formatSize, get, h, plural, post, update } from './node.js';
import { capitalized, note, withCode } from './parts.js';
import { loadFields, saveSettings } from './settings-form.js';
import { answer, pause, question, screenOf, textField, untilStarted } from './questions.js';

/**
 * @typedef {object} FirstRunFacts
 * @property {boolean} founded
 * @property {string | null} recovery_code
 * @property {boolean} has_met
 * @property {Record<string, number>} folders
 * @property {string[]} backups
 * @property {string[]} other_labels
 * @property {string | null} alone
 * @property {'full' | 'light'} role
 * @property {'full' | 'light'} suggested_role
 * @property {number} keepers
 * @property {number} share_bytes
 * @property {number} free_bytes
 */

/**
 * How long to wait before reporting that no machine has answered. Machines in the same home connect sooner than this.
 */
const MEETING_MS = 5000;

/** @returns {Promise<FirstRunFacts>} */
const loadFacts = async () => (await get('first-run'))[0];

/** @param {HTMLElement} [screen] The screen to show. If omitted, the dashboard is shown. */
function show(screen) {
  document.querySelector('.first-run')?.remove();
  document.body.toggleAttribute('data-first-run', Boolean(screen));
  if (screen) byId('main')?.prepend(screen);
  byId('main')?.scrollTo(0, 0);
}

/**
 * @param {HTMLElement} cause
 * @param {() => void} skip
 */
function unansweredScreen(cause, skip) {
  const code = textField({ name: 'code', required: true });
  const content = [
    h('p', {}, 'Check that the other machine is on, is running p2p-node, and is on the same Wi-Fi or VPN. ',
      'This page continues as soon as it answers.'),
    cause,
    actionButton('Ask me next time', skip),
    question('Is the code outdated, or from another network?', h('label', { class: 'labelled' }, 'Code', code)),
  ];
  return screenOf('No other machine has answered yet', content, 'Use this code', async () => {
    await post('first-run/join', { code: code.value });
    code.value = '';
  });
}

/** Returns the first-run facts once the network's folders are known, or null if setup is finished or postponed. */
async function meetOthers() {
  let isSkipped = false;
  const cause = h('p', { class: 'warning' });
  show(h('div', { class: 'first-run', role: 'status' }, h('h2', {}, 'Looking for your other machines …')));
  const timer = setTimeout(() => show(unansweredScreen(cause, () => { isSkipped = true; })), MEETING_MS);
  try {
    for (;;) {
      // Entering another join code restarts the daemon, so errors other than `not_found` are retried.
      const facts = await loadFacts().catch((error) => (error.kind === 'not_found' ? null : undefined));
      if (facts === null || isSkipped) return null;
      if (facts?.founded || facts?.has_met) return facts;
      update(cause, withCode(capitalized(facts?.alone ?? '')));
      await pause();
    }
  } finally {
    clearTimeout(timer);
  }
}

/**
 * @param {string} code
 * @param {HTMLInputElement} isSaved
 */
function recoveryQuestion(code, isSaved) {
  const shown = h('code', {}, code.replace(/.{8}(?!$)/g, '$& '));
  const element = question('The recovery code of your p2p-node network',
    note('You need it to lock out a lost or stolen machine. Keep it secret, on paper or in a password manager.'),
    shown,
    copyButton(code, () => getSelection()?.selectAllChildren(shown)),
    ' ',
    actionButton('Print', () => print()),
    answer(isSaved, 'I have saved it', 'The code is then deleted from this machine.'));
  element.classList.add('recovery');
  return element;
}

/**
 * @param {FirstRunFacts} facts
 * @param {HTMLInputElement} keeps
 */
function copiesQuestion({ keepers, share_bytes: share, free_bytes: free }, keeps) {
  const today = share ? `about ${formatSize(share)} today, and more with new files` : 'as much space as your files,';
  const others = keepers
    ? `Copies and history will be on ${plural(keepers, 'other machine')}.`
    : 'No other machine is known to keep copies, so nothing is safe until one does.';
  return question('Should this machine keep copies?',
    answer(keeps, 'Yes, keep copies for all my machines',
      `This uses ${today} and their earlier versions. This disk has ${formatSize(free)} free.`),
    answer(h('input', { type: 'radio', name: 'role', value: 'light', checked: !keeps.checked }),
      'No, only the folders that I sync', others));
}

/**
 * @param {FirstRunFacts['role']} role
 * @param {string} [label] The machine's name, if it is to change.
 */
async function takeRole(role, label) {
  const isNewRole = (await loadFacts()).role !== role;
  if (!isNewRole && !label) return;
  await saveSettings({ ...(isNewRole && { role }), ...(label && { label }) }).catch((error) => {
    throw error.fields ? new Error(capitalized(Object.values(error.fields).join('; '))) : error;
  });
}

/** Leaves a network that was created by mistake, and joins an existing one. */
function joinInstead() {
  const code = textField({ name: 'code', required: true });
  openDialog('Join with a code', h('label', { class: 'labelled' }, 'Code', code), 'Join', async () => {
    // The machine becomes light first, so that it stores no copies for the other network until the user agrees.
    await takeRole('light');
    await post('first-run/join', { code: code.value });
    await untilStarted(async () => !(await loadFacts()).founded);
    location.reload();
  });
}

/**
 * Returns a note on how much disk space the current choices will use.
 * @param {FirstRunFacts} facts
 * @param {ReturnType<FolderQuestion['ticked']>} ticked
 * @param {boolean} keepsCopies
 */
function roomNote({ share_bytes: share, free_bytes: free }, { arriving, local, isWhole }, keepsCopies) {
  const bytes = arriving + (keepsCopies ? share + local : 0);
  const size = `${isWhole ? 'about' : 'at least'} ${formatSize(bytes)}`;
  const text = `This will use ${size} of the ${formatSize(free)} free on this disk.`;
  if (bytes > free) return h('span', { class: 'bad' }, text, ' Not all of that will fit.');
  return bytes ? text : '';
}

export async function askFirstRun() {
  let facts = await meetOthers();
  if (!facts) {
    show();
    return;
  }
  const isSaved = h('input', { type: 'checkbox', name: 'printed' });
  const keeps = h('input', { type: 'radio', name: 'role', value: 'full', checked: facts.suggested_role === 'full' });
  const [home] = await get('local-folders').catch(() => [{ path: '~', folders: [] }]);
  const folders = new FolderQuestion(home);
  const room = h('p', { role: 'status' });
  const recovery = facts.recovery_code && recoveryQuestion(facts.recovery_code, isSaved);
  // A daemon that was started without a code has created a network without asking.
  const hasJustChosen = sessionStorage.getItem('network') === 'new';
  // Clearing the flag lets a user who chose wrongly reload the page to get the "Join it instead" button.
  sessionStorage.removeItem('network');
  const wayBack = h('p', {}, 'Does another machine have p2p-node? ', actionButton('Join it instead', joinInstead));
  const [own] = await loadFields();
  const label = textField({ name: 'label', value: own.value, required: true, disabled: Boolean(own.refusal) });
  const taken = h('p', { class: 'warning', role: 'status' });
  const naming = question('What is this machine called?',
    h('label', { class: 'labelled' }, 'Name', label), note(own.help), taken);
  const content = [wayBack, naming, recovery, copiesQuestion(facts, keeps), folders.element, room];
  show(screenOf('Set up this machine', content, 'Done', async () => {
    await folders.check();
    // The settings come first, because changing them restarts the daemon, which would interrupt a first sync.
    await takeRole(keeps.checked ? 'full' : 'light', label.value.trim() === own.value ? undefined : label.value);
    await folders.start();
    await post('first-run/finish', { remove_recovery_code: isSaved.checked });
    show();
  }));
  while (room.isConnected) {
    folders.show(facts);
    const isTaken = facts.other_labels.includes(label.value.trim());
    update(taken, [isTaken ? 'Another machine has this name. Choose one that tells them apart.' : '']);
    wayBack.hidden = hasJustChosen || !facts.founded || facts.has_met || Object.keys(facts.folders).length > 0;
    update(room, [roomNote(facts, folders.ticked(), keeps.checked)]);
    await pause();
    facts = await loadFacts().catch(() => null) ?? facts;
  }
}
