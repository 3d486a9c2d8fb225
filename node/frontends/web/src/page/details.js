// The Details section of a file or folder: its properties, and which machines hold its copies.
import { actionButton, notify, openDialog } from './dialog.js';
import { sizeText } from './file-types.js';
import { copiesText, errorText, formatTime, get, h, machineName, post, publisherName, tableRow } from './node.js';
import { seesAll, session } from './permissions.js';
import { contentReference } from './stored.js';

/**
 * Asks how many machines should store a name.
 * @param {string} reference
 */
async function changeCopies(reference) {
  const [{ name, copies }] = await post('copies', { reference });
  const input = h('input', { type: 'number', min: 1, max: 16, value: copies, required: true, 'aria-label': 'Copies' });
  const question = h('p', {}, `How many machines should store ${name}, with all its versions?`);
  openDialog(`Copies of ${name}`, h('div', {}, question, input), 'Save', async () => {
    const [line] = await post('copies', { reference, copies: Number(input.value) });
    const next = line.lowered_from
      ? 'The other machines apply the lower number after their trash period.'
      : 'Missing copies are created in the background.';
    notify(`${name} is set to ${line.copies} ${line.copies === 1 ? 'copy' : 'copies'}. ${next}`, [line]);
  });
}

/**
 * Returns the Copies section. It counts copies only on request, because that queries the machines about every chunk.
 * @param {import('./stored.js').Stored} stored
 */
function copiesSection(stored) {
  const reference = contentReference(stored);
  const result = h('div', { role: 'status' });
  const check = async () => {
    result.replaceChildren(h('p', {}, 'Asking the machines …'));
    try {
      const [{ holders, labels, chunks, replicas }] = await get('stat', { reference });
      const rows = Object.entries(holders).map(([id, held]) => tableRow(machineName(id, labels?.[id]),
        held === chunks ? 'has a full copy' : `has about ${Math.max(1, Math.floor((100 * held) / chunks))} %`));
      const [text, style] = copiesText(replicas);
      result.replaceChildren(h('p', { class: style }, text), h('table', {}, h('tbody', {}, rows)));
    } catch (error) {
      result.replaceChildren(errorText(error));
    }
  };
  const { name, publisher, target, changeable } = stored.entry;
  const whole = target === name ? name : `${publisher}/${name}`;
  const mayChange = session.owner && changeable && target && !stored.inside.length;
  return h('div', { id: 'copies' }, h('h3', {}, 'Copies'), result, actionButton('Check the copies', check), ' ',
    mayChange ? actionButton('Change the number', () => changeCopies(whole)) : null);
}

/**
 * @param {import('./stored.js').Stored} stored
 * @returns {HTMLElement}
 */
export function detailsSection(stored) {
  const { entry, item, refusal } = stored;
  const facts = Object.entries({
    Size: `${sizeText(item, stored.inside.length > 0)}${entry.kind === 'encrypted' ? ', encrypted' : ''}`,
    Modified: item.modified && formatTime(item.modified),
    // For an item inside a stored folder, the item's own version list shows when it was saved.
    Saved: !stored.inside.length && `${formatTime(entry.time)} on ${publisherName(entry)}`,
    'Read-only': refusal,
    CID: session.owner && h('code', {}, item.cid),
  }).flatMap(([term, value]) => (value ? [h('dt', {}, term), h('dd', {}, value)] : []));
  return h('div', { class: 'particulars' }, h('h3', {}, 'Details'), h('dl', {}, facts),
    seesAll ? copiesSection(stored) : null);
}
