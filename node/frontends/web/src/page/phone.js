// Creates logins for devices, either by QR code or as a WebDAV password, and lists and revokes them.
import { addDevice } from './add-device.js';
import { actionButton, notify, openDialog } from './dialog.js';
import { copyField } from './links.js';
import { askLogin, rightsText } from './login-form.js';
import { formatTime, get, h, post } from './node.js';
import { capitalized, note, record, reloader, showDialog, withCode } from './parts.js';
import { session } from './permissions.js';
import { askPhoneAccess } from './settings.js';

/** @import { Login, Scope } from './permissions.js' */

/** How often the dialog asks whether its code was used. */
const POLL_MS = 1500;

const list = h('div');

/** @param {string[]} [warnings] */
const warningLines = (warnings = []) => warnings.map((text) => h('p', { class: 'warning' }, text));

/** @param {Error & { followUp?: string }} error */
function showObstacle({ message, followUp }) {
  if (session.on_machine && followUp === 'allow_phones') askPhoneAccess(true);
  else showDialog('A phone cannot log in yet', h('p', {}, withCode(message)));
}

/** @param {Scope} asked */
async function makeCode(asked) {
  const known = new Set((await get('logins')).map(({ id }) => id));
  return post('login-code', asked).then(
    ([code]) => () => showCode(code, asked, known),
    (error) => () => showObstacle(error));
}

/**
 * @param {{ url: string, qr: string, until: string, warnings?: string[] }} code
 * @param {Scope} asked
 * @param {Set<string>} known The ids of the logins that existed before this code was created.
 */
function showCode(code, asked, known) {
  const content = h('div', { 'aria-live': 'polite' },
    h('p', {}, 'Point the phone\'s camera at this code, and open the link.'),
    h('img', { class: 'login-code', src: code.qr, alt: 'The login link as a QR code' }),
    copyField(code.url),
    note(`It works once, until ${formatTime(code.until)}. Once logged in, the phone ${rightsText(asked)}.`),
    warningLines(code.warnings));
  const dialog = showDialog('Log in a phone', content);
  const renew = async () => {
    const show = await makeCode(asked);
    dialog.close();
    show();
  };
  const timer = setInterval(async () => {
    const login = (await get('logins').catch(() => [])).find(({ id }) => !known.has(id));
    if (login) {
      dialog.close();
      notify(`${login.label} is logged in.`, []);
      reloadLogins();
    } else if (Date.parse(code.until) < Date.now()) {
      clearInterval(timer);
      content.replaceChildren(h('p', {}, 'The code has expired.'), actionButton('Show a new code', renew));
    }
  }, POLL_MS);
  dialog.addEventListener('close', () => clearInterval(timer));
}

/** @param {Scope} asked */
async function makePassword(asked) {
  const [made] = await post('login-password', asked);
  reloadLogins();
  return () => showDialog(`Password for ${made.label}`,
    h('p', {}, 'Enter this WebDAV address and password in the app. Any user name works.'),
    copyField(made.url, 'Address'),
    copyField(made.password, 'Password'),
    note(`This password ${rightsText(made)}. It is shown only once.`),
    ...warningLines(made.warnings));
}

/** @param {Login} login */
export function askToLogOut({ id, label, kind }) {
  const effect = `It will need a new ${kind === 'drive' ? 'password' : 'code. Links that it created keep working'}.`;
  openDialog(`Log out ${label}?`, h('p', {}, effect), 'Log out', async () => {
    const ending = post('login-end', { id });
    if (id === session.login?.id) {
      // Ending this browser's own login also aborts the response to this request, so the page reloads in any case.
      await ending.finally(() => location.reload());
      return;
    }
    notify(`${label} is logged out.`, await ending);
    reloadLogins();
  });
}

/** @param {Login & { current: boolean }} login */
function loginRow(login) {
  const { id, label, kind, created, last_seen: lastSeen, last_sent: lastSent, current } = login;
  const attributes = { class: 'quiet', 'aria-label': `Log out ${label}` };
  return record({
    key: id,
    text: [
      h('strong', {}, label),
      current ? ' (this browser)' : null,
      note(capitalized(rightsText(login)), kind === 'drive' ? ' over WebDAV' : null),
      note(`Logged in ${formatTime(created)} · last seen ${formatTime(lastSeen)}`),
      login.read_only ? null : note(lastSent ? `Last change ${formatTime(lastSent)}` : 'No changes yet'),
    ],
    actions: session.owner || current ? [actionButton('Log out', () => askToLogOut(login), attributes)] : [],
  });
}

export const reloadLogins = reloader(list, async () => {
  const logins = await get('logins');
  if (!logins.length) return [note('No phone is logged in to this machine.')];
  return [h('ul', { class: 'records' }, logins.map(loginRow))];
});

const PHONE = { title: 'Log in a phone', verb: 'Show the code', needsName: false };
const APP = { title: 'Password for an app', verb: 'Create password', needsName: true };
const buttons = h('div', { class: 'record-actions' },
  actionButton('Add a device', () => addDevice(reloadLogins)),
  actionButton(PHONE.title, () => askLogin(PHONE, makeCode)),
  actionButton(APP.title, () => askLogin(APP, makePassword)));

export const phonesSection = h('div', { id: 'phones', class: 'topic' },
  h('h3', {}, 'Phones and guests'), session.owner ? buttons : null, list);
