// Shows the space that each folder's current files, earlier versions and trash use, as `du` counts it.
import { byId, formatSize, get, h } from './node.js';
import { blankState, longList, note, record, reloader, withCode } from './parts.js';
import { address } from './route.js';

/** @typedef {{ current: number, versions: number, trash: number }} Sizes */
/** @typedef {Sizes & { name: string, replicas: number, incomplete?: boolean }} Usage */

/** @type {[keyof Sizes, string][]} */
const PARTS = [['current', 'Current files'], ['versions', 'Earlier versions'], ['trash', 'Trash']];
/** The fields of `du --disk`. */
const DISK_FIGURES = {
  disk_bytes: 'Stored',
  copies: 'Copies',
  pins: 'Pinned',
  unpublished: 'Not published',
  to_free: 'To be freed',
  saved_by_compression: 'Saved by compression',
  saved_by_sharing: 'Saved by deduplication',
};

const extent = { shown: 50 };
const view = h('div', { class: 'stack' });
byId('space')?.append(view);

/** @param {Sizes} sizes */
const totalOf = ({ current, versions, trash }) => current + versions + trash;

/**
 * @param {Usage} line
 * @param {number} largest The number of bytes that corresponds to a full bar.
 */
function usageRow(line, largest) {
  const parts = PARTS.filter(([part]) => line[part]);
  const segments = parts.map(([part]) => {
    const segment = h('span', { 'data-part': part });
    segment.style.width = `${(100 * line[part]) / largest}%`;
    return segment;
  });
  const isRemoved = !line.current && line.trash > 0;
  const facts = parts.map(([part, title]) => `${title} ${formatSize(line[part])}`);
  return record({
    text: [
      h('div', { class: 'usage-title' },
        h('a', { href: isRemoved ? '#trash' : address([line.name], '') }, line.name),
        h('strong', {}, line.incomplete ? 'at least ' : null, formatSize(totalOf(line)))),
      h('div', { class: 'usage-bar' }, segments),
      note(facts.join(' · ')),
      line.incomplete ? note('The rest is on a machine that is offline.') : null,
    ],
  });
}

/** Returns the section about this machine's disk usage, omitting figures that are zero. */
async function diskSection() {
  /** @type {Record<string, number>[]} */
  const [usage] = await get('du-disk');
  if (!usage.disk_bytes) return [];
  const figures = Object.entries(DISK_FIGURES).filter(([field]) => usage[field]);
  const terms = figures.map(([field, title]) => h('div', {},
    h('dt', {}, title),
    h('dd', {}, formatSize(usage[field]))));
  return [h('h2', {}, 'On this machine'), h('dl', { class: 'usage-totals', id: 'disk-usage' }, terms)];
}

export const reloadSpace = reloader(view, async () => {
  /** @type {Usage[]} */
  const lines = (await get('du')).sort((a, b) => totalOf(b) - totalOf(a));
  const disk = await diskSection();
  if (!lines.length && !disk.length) {
    return [blankState('Nothing is stored yet.', 'This page shows how much space each folder takes.')];
  }
  const totals = PARTS.map(([part, title]) => h('div', {},
    h('dt', {}, h('span', { 'data-part': part }), title),
    h('dd', {}, formatSize(lines.reduce((sum, line) => sum + line[part], 0)))));
  return [
    h('dl', { class: 'usage-totals' }, totals),
    longList(lines, (line) => usageRow(line, totalOf(lines[0])), extent),
    note('These are the sizes of one copy before compression. ',
      'Data shared by two folders is counted in both, but stored once. ',
      withCode('`p2p-node forget` deletes earlier versions.')),
    ...disk,
  ];
});
