// Shows the active alerts of all machines, and where this machine sends them.
import { actionButton, notify, openDialog } from './dialog.js';
import { h, plural, post } from './node.js';
import { note, record, redraw, withCode } from './parts.js';
import { readOnly, session } from './permissions.js';

/** @import { Receiver, Status } from './reports.js' */

/** @type {Record<string, string>} */
const RECEIVERS = { desktop: 'the desktop', 'alert-url': 'the alert address', 'on-alert': 'the on-alert program' };

async function sendTest() {
  // A receiver's `error` is a plain string, so `post` throws an error without a message. The next status update shows
  // the actual error.
  await post('test-alert').catch((error) => {
    throw error.message ? error : new Error('The test alert did not reach every receiver.');
  });
  notify('The test alert was sent.', []);
}

const testButton = actionButton('Send a test alert', sendTest, { hidden: true });
const body = h('div');
export const alertsSection = h('div', { id: 'alerts', class: 'topic' }, h('h3', {}, 'Alerts'), testButton, body);

/** @param {Receiver} line */
function receiverText({ receiver, waiting, error }) {
  const name = RECEIVERS[receiver] ?? receiver;
  const queue = waiting ? ` (${plural(waiting, 'message')} waiting)` : '';
  return error ? `Alerts are not reaching ${name}${queue}: ${error}` : `Alerts are sent to ${name}${queue}.`;
}

/** @param {NonNullable<Status['unreadable_records']>} records */
function askToSetAside(records) {
  const losses = records.map(({ what, loss }) => h('li', {}, `Setting aside the record of ${what} ${loss}.`));
  openDialog('Continue without these records?', h('ul', {}, losses), 'Set aside', () => post('set-aside'));
}

/** @param {Status} status */
export function showAlerts({ alerts = [], notices = [], receivers = [], unreadable_records = [], machines }) {
  const hasSilentMachine = machines.some((of) => !of.connected && alerts.some(({ label }) => label === of.label));
  const dismissal = hasSilentMachine ? 'Dismiss notices, and alerts about offline machines' : 'Dismiss the notices';
  const unannounced = notices.filter((notice) => !alerts.some(({ message }) => message.includes(notice.message)));
  const rows = [...alerts, ...unannounced].map(({ message }) => record({ text: withCode(message), attention: true }));
  testButton.hidden = !receivers.length || Boolean(readOnly);
  redraw(body, [
    rows.length ? h('ul', { class: 'records' }, rows) : h('p', {}, 'No alerts.'),
    ...receivers.map((line) => note(h('span', { class: line.error && 'bad' }, receiverText(line)))),
    receivers.length ? null : note('To get alerts on your phone, set an ',
      h('a', { href: '#machine' }, 'alert address'), '.'),
    session.owner && (notices.length || hasSilentMachine) ? actionButton(dismissal, () => post('dismiss')) : null,
    session.owner && unreadable_records.length
      ? actionButton('Set unreadable records aside', () => askToSetAside(unreadable_records)) : null,
  ]);
}
