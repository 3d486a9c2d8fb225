// The second screen of a new machine: its recovery code, its copies and its folders. It covers the dashboard.
import { actionButton, openDialog } from './dialog.js';
import { folderQuestion } from './first-folders.js';
import { byId, formatSize, get, h, plural, post } from './node.js';
import { note } from './parts.js';
import { answer, pause, question, screenOf, textField, untilStarted } from './questions.js';

/**
 * @typedef {object} FirstRunFacts
 * @property {boolean} founded
 * @property {string | null} recovery_code
 * @property {boolean} has_met
 * @property {Record<string, number>} folders
 * @property {'full' | 'light'} role
 * @property {'full' | 'light'} suggested_role
 * @property {number} keepers
 * @property {number} share_bytes
 * @property {number} free_bytes
 */

/** Machines of one home meet sooner. */
const MEETING_MS = 5000;

/** @returns {Promise<FirstRunFacts>} */
const loadFacts = async () => (await get('first-run'))[0];

/** @param {HTMLElement} [screen] None uncovers the dashboard. */
function show(screen) {
  document.querySelector('.first-run')?.remove();
  document.body.toggleAttribute('data-first-run', Boolean(screen));
  if (screen) byId('main')?.prepend(screen);
  byId('main')?.scrollTo(0, 0);
}

/** @param {() => void} skip */
function unansweredScreen(skip) {
  const code = textField({ name: 'code', required: true });
  const content = [
    h('p', {}, 'See that the other machine is on, runs p2p-node, and is in the same Wi-Fi or VPN. ',
      'This page goes on as soon as it answers.'),
    actionButton('Go on without it', skip),
    question('Is the code an old one, or that of another network?', h('label', { class: 'labelled' }, 'Code', code)),
  ];
  return screenOf('No other machine has answered yet', content, 'Use this code', async () => {
    await post('first-run/join', { code: code.value });
    code.value = '';
  });
}

/** Returns the facts once the network's folders are known, or nothing if another tab has finished. */
async function meetOthers() {
  let isSkipped = false;
  show(h('div', { class: 'first-run', role: 'status' }, h('h2', {}, 'Looking for your other machines …')));
  const timer = setTimeout(() => show(unansweredScreen(() => { isSkipped = true; })), MEETING_MS);
  try {
    for (;;) {
      // Another code restarts the daemon.
      const facts = await loadFacts().catch((error) => (error.kind === 'not_found' ? null : undefined));
      if (facts === null || (facts && (facts.founded || facts.has_met || isSkipped))) return facts;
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
  const element = question('The recovery code of your p2p-node network',
    note('You need it to lock a lost or stolen machine out. Keep it secret, and away from your machines.'),
    h('code', {}, code.replace(/.{8}(?!$)/g, '$& ')),
    actionButton('Print', () => print()),
    answer(isSaved, 'I have it on paper', 'It is then deleted here, where a thief would find it.'));
  element.classList.add('recovery');
  return element;
}

/**
 * @param {FirstRunFacts} facts
 * @param {HTMLInputElement} keeps
 */
function copiesQuestion({ keepers, share_bytes: share, free_bytes: free }, keeps) {
  const today = share ? `about ${formatSize(share)} today, and more with new files` : 'as much again as your files,';
  const others = keepers
    ? `Copies and history are then on ${plural(keepers, 'other machine')}.`
    : 'No other machine is known to keep copies, so nothing is safe until one does.';
  return question('Does this machine keep copies?',
    answer(keeps, 'Yes, keep copies for all my machines',
      `That takes ${today} and their earlier versions. This disk has ${formatSize(free)} free.`),
    answer(h('input', { type: 'radio', name: 'role', value: 'light', checked: !keeps.checked }),
      'No, only the folders that I sync', others));
}

/** @param {FirstRunFacts['role']} role */
async function takeRole(role) {
  await post('role', { role, apply: true });
  await untilStarted(async () => (await loadFacts()).role === role);
}

/** Takes back a network that was started by mistake. */
function joinInstead() {
  const code = textField({ name: 'code', required: true });
  openDialog('Join with a code', h('label', { class: 'labelled' }, 'Code', code), 'Join', async () => {
    // It keeps no copies of that network before it is asked.
    await takeRole('light');
    await post('first-run/join', { code: code.value });
    await untilStarted(async () => !(await loadFacts()).founded);
    location.reload();
  });
}

export async function askFirstRun() {
  const facts = await meetOthers();
  if (!facts) {
    show();
    return;
  }
  const isSaved = h('input', { type: 'checkbox', name: 'printed' });
  const keeps = h('input', { type: 'radio', name: 'role', value: 'full', checked: facts.suggested_role === 'full' });
  const folders = await folderQuestion(facts.folders);
  const recovery = facts.recovery_code && recoveryQuestion(facts.recovery_code, isSaved);
  const wayBack = facts.founded && !facts.has_met
    ? h('p', {}, 'Does another machine have p2p-node already? ', actionButton('Join it instead', joinInstead)) : null;
  const content = [wayBack, recovery, copiesQuestion(facts, keeps), folders.element];
  show(screenOf('Set up this machine', content, 'Done', async () => {
    // The role comes first, because its restart would interrupt a first sync.
    await takeRole(keeps.checked ? 'full' : 'light');
    await folders.start();
    await post('first-run/finish', { remove_recovery_code: isSaved.checked });
    show();
  }));
}
