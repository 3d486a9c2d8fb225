// The settings for how phones and other devices connect to this machine.
import { actionButton, notify, openDialog } from './dialog.js';
import { choice } from './login-form.js';
import { h, post, request } from './node.js';
import { note, record, redraw } from './parts.js';
import { session } from './permissions.js';
import { RESTART } from './settings-form.js';

const body = h('div');
export const settingsSection = h('div', { id: 'reach', class: 'topic', hidden: !session.owner },
  h('h3', {}, 'Access from phones'), body);

/** @param {boolean} isWanted */
export async function askPhoneAccess(isWanted) {
  const verb = isWanted ? 'Turn on' : 'Turn off';
  const effect = isWanted
    ? 'Devices on any network that this machine joins will be able to log in to the dashboard and WebDAV.'
    : 'Other devices will lose access to the dashboard, WebDAV and restic on this machine. Their logins are kept.';
  const { https } = Object.fromEntries(await (await request('api/v1/settings')).json());
  const encrypts = h('input', { type: 'checkbox', checked: isWanted && https !== 'true' });
  const offer = encrypts.checked ? choice(encrypts, 'Use HTTPS; each device accepts a certificate once') : null;
  openDialog(`${verb} phone access?`, [h('p', {}, effect), offer, note(RESTART)], verb, async () => {
    const done = isWanted ? 'Phone access is on. Add a device under Machines.' : 'Phone access is off.';
    notify(done, await post('setting', { phone_access: isWanted, https: offer ? encrypts.checked : undefined }));
  });
}

/** @param {boolean} isWanted */
function askHttps(isWanted) {
  const verb = isWanted ? 'Use HTTPS' : 'Use plain HTTP';
  const effect = isWanted
    ? 'Apps, drives and restic on other machines will need an https address, and must accept a certificate once.'
    : 'Anyone on the network path will be able to read passwords and files. Apps will need an http address.';
  openDialog(`${verb}?`, [h('p', {}, effect), note(RESTART)], verb, async () => {
    notify(`HTTPS is ${isWanted ? 'on' : 'off'}.`, await post('setting', { https: isWanted }));
  });
}

/** @param {string} value */
function askOutsideAddress(value) {
  const input = h('input', { value, inputmode: 'url', autocapitalize: 'off', placeholder: 'https://home.example.org' });
  const content = [
    h('p', {}, 'New devices and share links use this address. Your router must forward it to this machine, '
      + 'which needs a certificate for it: see "From outside your home" in the manual.'),
    h('label', { class: 'labelled' }, 'Address (leave empty to remove)', input),
    note(RESTART),
  ];
  openDialog('Outside address', content, 'Save', async () => {
    notify('Saved.', await post('setting', { outside_address: input.value }));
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

/**
 * @param {Record<string, string | null>} settings The settings as the daemon reports them, with secrets removed from
 *   addresses.
 */
export function showSettings(settings) {
  const { http, 'http-origin': origins, 'outside-address': outside } = settings;
  const isSecure = settings.https === 'true';
  const isOpen = http !== null && !/^(127\.|\[::1\])/.test(http);
  const access = isOpen ? 'On: devices on this network can log in.' : 'Off: only this machine can open the dashboard.';
  redraw(body, [
    session.on_machine ? null : note('Change these in a browser on the machine itself, or in its settings file.'),
    h('ul', { class: 'records' },
      row('Phone access', origins ? `Through ${origins}` : access, [
        actionButton(isOpen ? 'Turn off' : 'Turn on', () => askPhoneAccess(!isOpen)),
      ]),
      row('HTTPS', isSecure ? 'Connections from other devices are encrypted.' : 'Not in use.', [
        actionButton(isSecure ? 'Use plain HTTP' : 'Use HTTPS', () => askHttps(!isSecure)),
      ]),
      row('Outside address', outside ?? 'Not set.', [
        actionButton('Edit', () => askOutsideAddress(outside ?? ''), { 'aria-label': 'Edit the outside address' }),
      ])),
  ]);
}
