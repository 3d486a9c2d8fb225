// The two settings that every household needs: phone access, and the address for alerts.
import { actionButton, notify, openDialog } from './dialog.js';
import { h, post } from './node.js';
import { note, record, redraw } from './parts.js';
import { session } from './permissions.js';

const RESTART = 'p2p-node restarts on this machine, which interrupts its uploads and mounts.';

const body = h('div');
export const settingsSection = h('div', { id: 'reach', class: 'topic', hidden: !session.owner },
  h('h3', {}, 'Phones and alerts'), body);

/** @param {boolean} isWanted */
export function askPhoneAccess(isWanted) {
  const verb = isWanted ? 'Turn on' : 'Turn off';
  const effect = isWanted
    ? 'Devices in any network that this machine is in can then reach the dashboard and WebDAV, with a login. '
      + 'The connection is not encrypted, so this is for a machine that stays in a network which you trust.'
    : 'Other devices then no longer reach the dashboard, WebDAV or restic on this machine. Their logins stay.';
  openDialog(`${verb} phone access?`, [h('p', {}, effect), note(RESTART)], verb, async () => {
    const done = isWanted ? 'Phone access is on. Under Machines, choose Log in a phone.' : 'Phone access is off.';
    notify(done, await post('setting', { phone_access: isWanted }));
  });
}

function askAlertAddress() {
  const input = h('input', { inputmode: 'url', required: true, autocapitalize: 'off' });
  const content = [
    h('p', {}, 'Trouble on any machine is posted there: to a topic of ntfy, or a webhook of Slack or Discord.'),
    h('label', { class: 'labelled' }, 'Address', input),
    note(RESTART),
  ];
  openDialog('Alert address', content, 'Save', async () => {
    notify('Saved. Under Machines, you can send a test alert.', await post('setting', { alert_url: input.value }));
  });
}

function askToEndAlerts() {
  openDialog('Remove the alert address?', note(RESTART), 'Remove', async () => {
    notify('The alert address is removed.', await post('setting', { alert_url: '' }));
  });
}

/**
 * @param {string} title
 * @param {string} state
 * @param {import('./parts.js').Child[]} actions
 */
function row(title, state, actions) {
  return record({ text: [h('strong', {}, title), note(state)], actions: session.on_machine ? actions : [] });
}

/** @param {Record<string, string | null>} settings As the daemon shows them: an address without its secret part. */
export function showSettings({ http, 'http-origin': origins, 'alert-url': alertUrl }) {
  const isOpen = http !== null && !/^(127\.|\[::1\])/.test(http);
  const access = isOpen ? 'On: devices in this network can log in.' : 'Off: only this machine reaches the dashboard.';
  const hasAddress = alertUrl !== 'none';
  redraw(body, [
    session.on_machine ? null : note('These are changed in a browser on the machine itself, or in its settings file.'),
    h('ul', { class: 'records' },
      row('Phone access', origins ? `Through ${origins}` : access, [
        actionButton(isOpen ? 'Turn off' : 'Turn on', () => askPhoneAccess(!isOpen)),
      ]),
      row('Alert address', hasAddress ? `Alerts are posted to ${alertUrl}.` : 'None.', [
        hasAddress ? actionButton('Remove', askToEndAlerts, { class: 'quiet' }) : null,
        actionButton(hasAddress ? 'Change' : 'Set an address', askAlertAddress),
      ])),
  ]);
}
