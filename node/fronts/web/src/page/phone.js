// Lets a phone in by a QR code, and lists and ends such logins.
import { actionButton, notify, openDialog } from './dialog.js';
import { copyField } from './links.js';
import { formatTime, get, h, post } from './node.js';
import { note, record, reloader, showDialog, withCode } from './parts.js';
import { session } from './permissions.js';

/** @typedef {{ id: string, label: string, created: string, last_seen: string, current: boolean }} Login */

/** How often the dialog asks whether its code was used. */
const POLL_MS = 1500;

const list = h('div');

async function showCode() {
  const known = new Set((await get('logins')).map(({ id }) => id));
  const code = await post('login-code').then(([line]) => line, (error) => error);
  if (code instanceof Error) {
    showDialog('A phone cannot log in yet', h('p', {}, withCode(code.message)));
    return;
  }
  const content = h('div', { 'aria-live': 'polite' },
    h('p', {}, 'Point the phone\'s camera at this code, and open the link.'),
    h('img', { class: 'login-code', src: code.qr, alt: 'The login link as a QR code' }),
    copyField(code.url),
    note(`It works once, until ${formatTime(code.until)}, and gives access to all files.`));
  const dialog = showDialog('Log in a phone', content);
  const renew = () => {
    dialog.close();
    return showCode();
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

/** @param {Login} login */
function loginRow({ id, label, created, last_seen: lastSeen, current }) {
  const end = () => openDialog(`Log out ${label}?`, h('p', {}, 'It then needs a new code.'), 'Log out', async () => {
    notify(`${label} is logged out.`, await post('login-end', { id }));
    if (current) location.reload();
    else reloadLogins();
  });
  const button = actionButton('Log out', end, { class: 'quiet', 'aria-label': `Log out ${label}` });
  return record({
    key: id,
    text: [
      h('strong', {}, label),
      current ? ' (this browser)' : null,
      note(`Logged in ${formatTime(created)} · last seen ${formatTime(lastSeen)}`),
    ],
    actions: session.owner || current ? [button] : [],
  });
}

export const reloadLogins = reloader(list, async () => {
  const logins = await get('logins');
  if (!logins.length) return [note('No phone is logged in to this machine.')];
  return [h('ul', { class: 'records' }, logins.map(loginRow))];
});

export const phonesSection = h('div', { id: 'phones', class: 'topic' },
  h('h3', {}, 'Phones'), session.owner ? actionButton('Log in a phone', showCode) : null, list);
