// Lets the user select several items in the trash and restore them together.
import { actionButton, notify, openDialog } from './dialog.js';
import { get, h, itemsText, plural, post } from './node.js';
import { readOnly } from './permissions.js';

/** @import { RemovedName, RemovedPath } from './trash-view.js' */
/** @typedef {RemovedName | RemovedPath} Line */

/** @type {Set<string>} The references of the selected items. */
const chosen = new Set();
/** @type {Line[]} The selectable items that match the search. */
let offered = [];

const all = h('input', { type: 'checkbox', onchange: () => choose(offered, all.checked) });
const button = actionButton('', restoreChosen, { class: 'primary', hidden: true });
export const selectionBar = h('div', { class: 'trash-bar', hidden: true },
  h('label', { class: 'choice' }, all, 'Select all'), button);

/**
 * Returns whether an item can be selected. A dropped version cannot: restoring it replaces the current version, which
 * the user must confirm individually.
 * @param {Line} line
 */
const canChoose = (line) => !readOnly && ('folder' in line ? !line.refusal : line.scope !== 'version');

const chosenLines = () => offered.filter(({ reference }) => chosen.has(reference));

function showChoice() {
  const { length } = chosenLines();
  for (const box of selectionBar.parentElement.querySelectorAll('li input')) box.checked = chosen.has(box.value);
  all.checked = length === offered.length;
  all.indeterminate = length > 0 && !all.checked;
  button.hidden = !length;
  button.textContent = `Restore ${plural(length, 'item')}`;
  selectionBar.hidden = !offered.length;
}

/**
 * @param {Line[]} lines
 * @param {boolean} isChosen
 */
function choose(lines, isChosen) {
  for (const { reference } of lines) {
    if (isChosen) chosen.add(reference);
    else chosen.delete(reference);
  }
  showChoice();
}

/** @param {Line[]} lines */
export function offerChoice(lines) {
  offered = lines.filter(canChoose);
  showChoice();
}

/**
 * @param {Line} line
 * @returns {HTMLElement | null}
 */
export function choiceBox(line) {
  if (!canChoose(line)) return null;
  const onchange = () => choose([line], box.checked);
  const box = h('input', { type: 'checkbox', value: line.reference, 'aria-label': `Select ${line.name}`, onchange });
  box.checked = chosen.has(line.reference);
  return h('label', { class: 'choice' }, box);
}

async function restoreChosen() {
  const lines = chosenLines();
  const names = lines.filter((line) => !('folder' in line));
  const references = lines.filter((line) => 'folder' in line).map(({ reference }) => reference);
  const what = itemsText(lines.map(({ name }) => name));
  const run = async () => {
    const restored = await post('restore-paths', { references });
    for (const { reference } of names) restored.push(...await post('restore', { reference }));
    choose(lines, false);
    notify(`Restored ${what}.`, restored);
  };
  // The trash omits paths that exist again, but still lists removed names that exist again, so those need a warning.
  const stored = new Set((await get('ls')).map(({ name }) => name));
  const taken = names.map(({ name }) => name).filter((name) => stored.has(name));
  const caveat = `${taken.join(', ')} already exists. If it replaced the removed item, `
    + 'it becomes an earlier version of the restored item.';
  if (taken.length) openDialog(`Restore ${what}?`, h('p', {}, caveat), 'Restore', run);
  else await run();
}
