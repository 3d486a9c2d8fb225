// The facts about a file or folder, and where its copies are.
import { actionButton } from './dialog.js';
import { copiesText, errorText, formatSize, formatTime, get, h, machineName, publisherName, tableRow } from './node.js';
import { contentReference } from './stored.js';

/**
 * Counts copies only on request, because that asks the machines about every chunk.
 * @param {string} reference
 */
function copiesSection(reference) {
  const result = h('div', { role: 'status' });
  const check = async () => {
    result.replaceChildren(h('p', {}, 'Asking the machines …'));
    try {
      const [{ holders, labels, chunks, replicas }] = await get('stat', { reference });
      const rows = Object.entries(holders).map(([id, held]) => tableRow(machineName(id, labels?.[id]),
        held === chunks ? 'has all of it' : `has about ${Math.max(1, Math.floor((100 * held) / chunks))} %`));
      const [text, style] = copiesText(replicas);
      result.replaceChildren(h('p', { class: style }, text), h('table', {}, h('tbody', {}, rows)));
    } catch (error) {
      result.replaceChildren(errorText(error));
    }
  };
  return h('div', { id: 'copies' }, h('h3', {}, 'Copies'), result, actionButton('Check the copies', check));
}

/**
 * @param {import('./stored.js').Stored} stored
 * @returns {HTMLElement}
 */
export function detailsSection(stored) {
  const { entry, item, refusal } = stored;
  const facts = Object.entries({
    Size: `${formatSize(item.size)}${entry.kind === 'encrypted' ? ', encrypted' : ''}`,
    Modified: item.modified && formatTime(item.modified),
    Saved: `${formatTime(entry.time)} on ${publisherName(entry)}`,
    'Read-only': refusal,
    CID: h('code', {}, item.cid),
  }).flatMap(([term, value]) => (value ? [h('dt', {}, term), h('dd', {}, value)] : []));
  return h('div', { class: 'particulars' }, h('h3', {}, 'Details'), h('dl', {}, facts),
    copiesSection(contentReference(stored)));
}
