// The form that asks for a new login's name and permissions.
import { openDialog } from './dialog.js';
import { formatSize, get, h } from './node.js';

/** @import { Scope } from './permissions.js' */

/**
 * The maximum number of folders that the form lists, which is more than a person would browse. The command line accepts
 * any name.
 */
const MAX_OFFERED = 500;

/** @param {Scope} scope */
export function rightsText({ only, read_only: isReadOnly, current_only: isCurrentOnly, quota }) {
  const limits = [isCurrentOnly && 'no versions or trash', quota && `quota ${formatSize(quota)}`].filter(Boolean);
  const rights = `${isReadOnly ? 'can read' : 'can read and change'} ${only.join(', ') || 'all files'}`;
  return limits.length ? `${rights} (${limits.join(', ')})` : rights;
}

/**
 * @param {HTMLInputElement} box
 * @param {string} text
 */
export const choice = (box, text) => h('label', { class: 'choice' }, box, text);

/** @returns {Promise<string[]>} */
export async function offeredFolders() {
  const folders = (await get('ls')).filter(({ kind }) => kind === 'directory' || kind === 'encrypted');
  return [...new Set(folders.map(({ name }) => name))].sort((a, b) => a.localeCompare(b)).slice(0, MAX_OFFERED);
}

/**
 * Returns the checkboxes for a login's permissions. Ticking read-only also hides earlier versions and the trash, which
 * a read-only user does not need.
 */
export function rightsChoices() {
  const current = h('input', { type: 'checkbox' });
  const reading = h('input', { type: 'checkbox', onchange: () => { current.checked = reading.checked; } });
  return {
    choices: [choice(reading, 'Read-only access'), choice(current, 'Hide earlier versions and the trash')],
    chosen: () => ({ read_only: reading.checked, current_only: current.checked }),
  };
}

/**
 * @param {{ title: string, verb: string, needsName: boolean }} wording
 * @param {(login: Scope & { label?: string }) => Promise<() => void>} make Creates the login, and returns a function
 *   that shows the result.
 */
export async function askLogin({ title, verb, needsName }, make) {
  const names = await offeredFolders();
  const label = h('input', { required: needsName, maxlength: 64, placeholder: 'Kitchen tablet', autocomplete: 'off' });
  const boxes = names.map((value) => h('input', { type: 'checkbox', value }));
  const list = h('div', { class: 'choices', hidden: true }, boxes.map((box) => choice(box, box.value)));
  const limited = h('input', { type: 'checkbox', onchange: () => { list.hidden = !limited.checked; } });
  const rights = rightsChoices();
  const content = [
    h('label', { class: 'labelled' }, 'Name of the device', label),
    ...rights.choices,
    names.length ? choice(limited, 'Limit access to some folders') : null,
    list,
  ];
  openDialog(title, content, verb, async () => {
    const only = limited.checked ? boxes.filter(({ checked }) => checked).map(({ value }) => value) : [];
    // The daemon treats an empty list as access to all folders.
    if (limited.checked && !only.length) throw new Error('Choose at least one folder.');
    const show = await make({ label: label.value || undefined, only, ...rights.chosen() });
    // This dialog is closed first, so that the next dialog returns the focus to the page when it closes.
    label.closest('dialog').close();
    show();
  });
}
