// The Links view, which lists, copies and revokes share links.
import { actionButton, notify, openDialog } from './dialog.js';
import { byId, formatTime, get, h, post } from './node.js';
import { blankState, longList, note, record, reloader } from './parts.js';

/** @typedef {{ id: string, url: string, ref: string, until: string, warnings?: string[] }} Link */

const extent = { shown: 50 };
const view = h('div', { class: 'stack' });
byId('links')?.append(view);

/**
 * Returns a button that copies `text`.
 * @param {string} text
 * @param {() => void} select Selects the text on the page. This is the fallback for plain HTTP, which has no clipboard
 *   API.
 * @returns {HTMLElement}
 */
export function copyButton(text, select) {
  const copySelection = () => {
    select();
    return document.execCommand('copy');
  };
  const onclick = async () => {
    const isCopied = await (navigator.clipboard?.writeText(text).then(() => true, copySelection) ?? copySelection());
    if (isCopied) button.textContent = 'Copied';
  };
  const onblur = () => { button.textContent = 'Copy'; };
  const button = h('button', { type: 'button', 'aria-live': 'polite', onclick, onblur }, 'Copy');
  return button;
}

/**
 * Shows an address with a button that copies it.
 * @param {string} url
 * @returns {HTMLElement}
 */
export function copyField(url, label = 'Link') {
  const input = h('input', { readonly: true, value: url, 'aria-label': label, onfocus: () => input.select() });
  return h('div', { class: 'copy-field' }, input, copyButton(url, () => input.select()));
}

/** @param {Link} link */
function linkRow({ id, url, ref, until, warnings }) {
  // Strips the peer id, which only distinguishes items with the same name and means nothing to the user.
  const title = ref.replace(/^12D3KooW\w{44}\//, '');
  const effect = `The link to ${title} will stop working on all machines. This cannot be undone.`;
  const stop = () => openDialog('Stop sharing?', h('p', {}, effect), 'Stop sharing', async () => {
    notify(`The link to ${title} was revoked.`, await post('share-stop', { id }));
    reloadLinks();
  });
  return record({
    key: id,
    text: [h('strong', {}, title), note(warnings?.[0] ?? `Works until ${formatTime(until)}`)],
    actions: [
      copyField(url),
      actionButton('Stop sharing', stop, { class: 'quiet', 'aria-label': `Stop sharing ${title}` }),
    ],
  });
}

export const reloadLinks = reloader(view, async () => {
  const links = await get('shares');
  if (!links.length) return [blankState('No links.', 'To give a friend a file or folder, open it and choose Share.')];
  return [note('Anyone who has one of these links can read that file or folder.'), longList(links, linkRow, extent)];
});
