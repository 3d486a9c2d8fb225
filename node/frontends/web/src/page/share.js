// The button and the dialog that create a share link.
import { actionButton, openDialog } from './dialog.js';
import { copyField } from './links.js';
import { formatTime, get, h, plural, post } from './node.js';
import { awaited, note, showDialog, withCode } from './parts.js';
import { session } from './permissions.js';

const HOUR = 3600;
const DAY = 24 * HOUR;
const DURATIONS = { '1 hour': HOUR, '1 day': DAY, '7 days': 7 * DAY, '30 days': 30 * DAY, '1 year': 365 * DAY };
const REACH = { machine: 'The link works only on the machine itself.', network: 'The link works only in your home.' };
const ASK_OWNER = ' To share it more widely, ask the owner of these files.';

/**
 * @param {import('./links.js').Link & { reach?: keyof typeof REACH }} link
 * @param {string} name
 */
function showLink({ url, until, warnings = [], reach }, name) {
  // The first warning mentions daemon options, which a phone's user cannot set, so a simpler text replaces it.
  const shown = reach && session.login ? [REACH[reach] + ASK_OWNER, ...warnings.slice(1)] : warnings;
  // `navigator.share` rejects when the user closes the share sheet, so errors are ignored.
  const send = () => navigator.share({ title: name, url }).catch(() => {});
  showDialog(`Link to ${name}`,
    copyField(url),
    h('p', {}, `It works until ${formatTime(until)}. Revoke it under `, h('a', { href: '#links' }, 'Links'), '.'),
    ...shown.map((warning) => h('p', { class: 'warning' }, withCode(warning))),
    'share' in navigator ? actionButton('Send …', send) : null);
}

/** @param {string} reference */
async function earlierLinks(reference) {
  const { length } = (await get('shares')).filter(({ ref }) => ref === reference);
  return length ? [note('This item has ', h('a', { href: '#links' }, plural(length, 'link')), ' already.')] : [];
}

/**
 * @param {string} reference
 * @param {string} name
 */
function askDuration(reference, name) {
  const duration = h('select', {}, Object.entries(DURATIONS).map(([text, value]) => h('option', { value }, text)));
  duration.value = String(7 * DAY);
  const content = [
    h('p', {}, 'Anyone with the link can open and download it, without a login. They cannot change it.'),
    h('label', { class: 'labelled' }, 'The link works for', duration),
    awaited(earlierLinks(reference), ''),
  ];
  openDialog(`Share ${name}`, content, 'Create link', async () => {
    const [link] = await post('share', { reference, seconds: Number(duration.value) });
    // This dialog is closed first, so that the next dialog returns the focus to the page when it closes.
    duration.closest('dialog').close();
    showLink(link, name);
  });
}

/**
 * Returns the button that shares a file or folder.
 * @param {string} reference
 * @param {string} name
 * @returns {HTMLElement}
 */
export function shareButton(reference, name) {
  return actionButton('Share', () => askDuration(reference, name));
}
