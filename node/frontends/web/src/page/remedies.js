// Shows the health check's remedies: a button if this login can apply the remedy, and otherwise whom to ask.
import { actionButton, notify, openDialog } from './dialog.js';
import { askToErase } from './erase.js';
import { folderOutcome } from './folder-questions.js';
import { lockOut } from './lock-out.js';
import { h, post } from './node.js';
import { capitalized, note, record, redraw, withCode } from './parts.js';
import { textField } from './questions.js';

/**
 * @typedef {object} RemedyButton
 * @property {'button'} way
 * @property {string} label
 * @property {string} trouble
 * @property {string | null} condition
 * @property {string[]} first
 * @property {string[]} then
 * @property {string | null} loss
 * @property {string | null} effect
 * @property {string | null} outcome
 * @property {boolean} needs_recovery_code
 * @property {boolean} is_dismissal
 * @property {boolean} logs_out
 */

/** @typedef {{ way: 'add_machine' | 'by_hand' | 'owner' | 'this_machine' | 'terminal' }} OtherWay */
/** @typedef {{ way: 'other_machine', machine: string } | { way: 'erase', name: string }} NamedWay */
/** @typedef {{ advice: string } & (RemedyButton | OtherWay | NamedWay)} Advice */

const list = /** @type {HTMLElement} */ (document.getElementById('remedies'));

/**
 * @param {Advice & RemedyButton} remedy
 * @param {string} recovery
 */
async function press({ advice, trouble, outcome, then, is_dismissal: isDismissal, logs_out: logsOut }, recovery = '') {
  const send = () => post('remedy', { advice, trouble, recovery });
  if (logsOut) {
    await lockOut(outcome ?? 'Done', send);
    return;
  }
  const lines = await send();
  const folder = lines[0].results.findLast((/** @type {object} */ result) => 'two_way' in result);
  const next = then.length ? ` Now ${then.join(', then ')}.` : '';
  notify(isDismissal ? 'Dismissed.' : `${folder ? folderOutcome(folder) : outcome ?? 'Done.'}${next}`, lines);
}

/** @param {Advice & RemedyButton} remedy */
function confirm(remedy) {
  const { label, trouble, condition, first, loss } = remedy;
  const code = textField({ required: true });
  const content = [
    h('p', {}, withCode(trouble)),
    condition && h('p', {}, `${condition}, continue.`),
    first.length ? h('p', {}, withCode(`First ${first.join(', then ')}.`)) : null,
    loss && h('p', { class: 'warning' }, `This ${loss}.`),
    remedy.effect && h('p', { class: 'warning' }, remedy.effect),
    remedy.needs_recovery_code ? h('label', { class: 'labelled' }, 'Recovery code', code) : null,
  ];
  openDialog(`${label}?`, content, label, () => press(remedy, code.value.trim()));
}

function showJoinCode() {
  location.hash = '#network';
  const button = document.querySelector('#network .add-machine');
  if (button instanceof HTMLElement && button.ariaExpanded !== 'true') button.click();
}

/**
 * Returns the button that applies a remedy, or null if this login cannot apply it from the page.
 * @param {Advice} line
 */
export function remedyButton(line) {
  if (line.way === 'add_machine') return actionButton('Add a machine', showJoinCode);
  if (line.way === 'erase') {
    const ask = () => askToErase('Erase it here too?', { reference: line.name, confirm: true });
    return actionButton('Review the erasure', ask, { 'data-key': line.name });
  }
  if (line.way !== 'button') return null;
  const action = () => (line.is_dismissal ? press(line) : confirm(line));
  // `update` keeps an element that looks unchanged, so `data-key` distinguishes buttons for different remedies.
  return actionButton(line.label, action, { class: line.loss && 'danger', 'data-key': line.advice + line.trouble });
}

/** @param {Advice} line */
function row(line) {
  const key = line.advice;
  /** @param {string} referral */
  const told = (referral) => record({ key, text: [...withCode(key), referral && note(referral)] });
  switch (line.way) {
    case 'button': {
      const lead = [line.condition, ...line.first].filter(Boolean).join(', ');
      const text = withCode(lead ? `${capitalized(lead)}:` : line.trouble);
      return record({ key: key + line.trouble, text, actions: [remedyButton(line)] });
    }
    case 'add_machine':
      return record({ key, text: ['For one more copy:'], actions: [remedyButton(line)] });
    case 'erase':
      return record({ key, text: [`Another machine is erasing in ${line.name}.`], actions: [remedyButton(line)] });
    case 'other_machine': return told(`Open p2p-node on ${line.machine}, or ask the person who uses it.`);
    case 'this_machine': return told('Ask the person who runs p2p-node on this machine to do this.');
    case 'terminal': return told('This needs a terminal.');
    case 'by_hand': return told('');
    default: return null;
  }
}

/** @param {Advice[]} lines */
export function showRemedies(lines) {
  const ask = record({ text: ['Ask the owner of these files to open their dashboard.'] });
  redraw(list, [...lines.map(row), lines.some(({ way }) => way === 'owner') ? ask : null]);
  list.hidden = !lines.length;
}
