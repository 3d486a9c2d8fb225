// The status banner: one line with the daemon's headline and best remedy, which expands to show every finding and
// remedy.
import { formatTime, h, logout, machineName, update } from './node.js';
import { capitalized, redraw, withCode } from './parts.js';
import { session } from './permissions.js';
import { remedyButton, showRemedies } from './remedies.js';

/** @import { Advice } from './remedies.js' */

/**
 * @typedef {object} Overview
 * @property {string} headline
 * @property {boolean} [is_routine]
 * @property {string[]} [next_steps]
 * @property {string | null} [tip]
 */

/**
 * @typedef {object} Machine
 * @property {string} peer_id
 * @property {string} [label]
 * @property {string} state
 * @property {boolean} incompatible
 * @property {string} last_seen
 * @property {string | null} repair_at
 */

/**
 * @typedef {object} BannerStatus
 * @property {{ level: string, summary: string, notes: string[] }} safety
 * @property {Overview} overview
 * @property {Machine[]} machines
 * @property {{ message: string }[]} [alerts]
 * @property {string} [alone]
 * @property {string} [wrong_clock]
 */

/**
 * The maximum number of offline machines that the banner lists. The table of machines shows when the others were last
 * seen.
 */
const MAX_ABSENCES = 3;

/** @type {Record<string, string>} The headline for each safety level, for limited logins, which receive no details. */
const LEVELS = {
  safe: 'Safe',
  empty: 'Nothing is stored yet',
  unknown: 'The copies are not confirmed yet',
  warning: 'Not all files are safe yet',
  critical: 'Files are in danger',
};
const ASK_OWNER = 'Something needs attention. If this persists, tell the owner of these files.';

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const toggle = /** @type {HTMLDetailsElement} */ (element('more'));

toggle.addEventListener('toggle', () => {
  element('findings').hidden = !toggle.open;
  if (toggle.open) element('main').scrollTo(0, 0);
});

/**
 * @param {string[]} steps The next steps. If there are several, they are alternative answers to a question, and only
 *   the expanded banner shows them.
 * @param {Advice[]} remedies
 */
function nextStep(steps, remedies) {
  const remedy = steps.length === 1 ? remedies.find(({ advice }) => advice === steps[0]) : undefined;
  if (!remedy || remedy.way === 'owner') return null;
  return remedyButton(remedy) ?? h('span', {}, withCode(remedy.advice));
}

/**
 * @param {string} level
 * @param {Overview & { alert?: string }} overview While the files are safe, an active alert is shown in place of the
 *   next step.
 * @param {string[]} sentences
 * @param {Advice[]} remedies
 */
function show(level, overview, sentences, remedies) {
  const { headline, is_routine: isRoutine = false, next_steps: steps = [], alert } = overview;
  document.body.dataset.level = level;
  document.body.toggleAttribute('data-routine', isRoutine);
  update(element('state'), withCode(headline));
  redraw(element('next-step'), [alert ? h('span', {}, withCode(alert)) : nextStep(steps, remedies)]);
  update(element('advice'), sentences.map((sentence) => h('li', {}, withCode(sentence))));
  element('advice').hidden = !sentences.length;
  showRemedies(remedies);
  toggle.hidden = !sentences.length && !remedies.length;
  if (toggle.hidden) toggle.open = false;
}

/** @param {Machine} machine */
function absenceText({ peer_id: id, label, last_seen: lastSeen, repair_at: repairAt }) {
  const repair = repairAt ? `; if it stays offline, new copies will be made from ${formatTime(repairAt)}` : '';
  return `${machineName(id, label)} has been offline since ${formatTime(lastSeen)}${repair}.`;
}

/** @param {string} level */
const ownerHint = (level) => (level === 'warning' || level === 'critical' ? [ASK_OWNER] : []);

/**
 * @param {BannerStatus} status
 * @param {Advice[]} remedies
 */
export function showBanner({ safety, overview, machines, alerts = [], alone, wrong_clock: wrongClock }, remedies) {
  const { level, summary, notes } = safety;
  // A logged-in device, such as a phone, sees the details only in the Machines view.
  if (session.login && element('network').hidden) {
    show(level, overview, ownerHint(level), remedies.filter(({ way }) => way === 'button'));
    return;
  }
  const isWell = level === 'safe' || level === 'empty';
  const offline = machines.filter(({ state, incompatible }) => state === 'away' && !incompatible);
  const sentences = [
    summary === overview.headline ? null : `${summary}.`,
    ...notes,
    ...offline.slice(0, MAX_ABSENCES).map(absenceText),
    ...(isWell ? alerts.map(({ message }) => message) : []),
    ...[alone, wrongClock].map((cause) => cause && `${capitalized(cause)}.`),
    overview.tip,
  ];
  const alert = isWell ? alerts[0]?.message : undefined;
  show(level, { ...overview, alert }, sentences.flatMap((sentence) => sentence ?? []), remedies);
}

/** @param {string} level The safety level, which is the only status that a limited login receives. */
export const showLevel = (level) => show(level, { headline: LEVELS[level] }, ownerHint(level), []);

export function showDisconnected() {
  const headline = logout.isExpected ? 'This browser is logged out' : 'This machine is not responding; retrying …';
  show('warning', { headline }, [], []);
}
