// Removing, undoing a removal, and the list of what can be restored.
import { actionButton, notify, openDialog } from './dialog.js';
import { byId, errorText, formatSize, formatTime, get, h, icon, itemsText, machineName, plural, post, update } from './node.js';

/** Rows added at a time. A browser takes seconds to lay out a trash of the catalogue's size. */
const PAGE_ROWS = 500;

let limit = PAGE_ROWS;
let loads = 0;

/** Restores a removal or a version. Asks first if there is a `caveat`. */
export async function restore(reference, what, caveat) {
  const run = async () => notify(`Restored ${what}.`, await post('restore', { reference }));
  if (caveat) openDialog(`Restore ${what}?`, h('p', {}, caveat), 'Restore', run);
  else await run();
}

/** Moves a whole entry to the trash. */
export async function removeEntry({ reference }) {
  const lines = await post('rm', { references: [reference] });
  const what = [...new Set(lines.map(({ name }) => name))].join(', ');
  notify(`Removed ${what}.`, lines, () => restore(reference, what));
}

/** Removes `names` from the folder at the path `inside` of an entry. */
export async function removeInside(entry, inside, names) {
  const lines = await post('rm', { references: names.map((name) => [entry.target, ...inside, name].join('/')) });
  const [{ cid, undo }] = lines;
  notify(`Removed ${itemsText(names)}.`, lines, undo && (async () => {
    // Undoing restores the whole version before, which must not take back other work unasked.
    const [now] = await get('entry', { name: entry.name, cid });
    const unchanged = now?.heads.every((head) => head.cid === cid);
    await restore(undo.reference, itemsText(names), !unchanged
      && `${entry.name} has other changes too. All of it goes back to how it was before the removal; the other changes stay under Versions.`);
  }));
}

function trashRow(line) {
  const onRestore = async () => {
    const taken = line.reference !== line.cid && (await get('entry', { name: line.name })).length;
    await restore(line.reference, line.name, taken
      && `There is another ${line.name}. If it was added in place of this one, it becomes an earlier version of it.`);
  };
  const machines = line.waits_for.map(({ peer_id: id, label }) => machineName(id, label)).join(', ');
  const fate = new Date(line.until) > Date.now() ? `Kept until ${formatTime(line.until)}, then freed by ${machines}` : `Kept until ${formatTime(line.until)}; waits for ${machines}`;
  // `update` compares attributes but not listeners.
  return h('li', { 'data-reference': line.reference }, icon(line.kind),
    h('div', {}, h('strong', {}, line.name),
      h('div', { class: 'muted' }, `${formatSize(line.size)} · ${plural(line.versions, 'version')} · removed ${formatTime(line.updated)}`),
      h('div', { class: 'muted' }, fate)),
    actionButton('Restore', onRestore, { 'aria-label': `Restore ${line.name}` }));
}

function trashList(lines) {
  if (!lines.length) return h('p', {}, 'The trash is empty.');
  const showMore = () => {
    limit += PAGE_ROWS;
    return showTrash();
  };
  return h('div', {}, h('ul', { class: 'listing' }, lines.slice(0, limit).map(trashRow)), lines.length > limit ? actionButton('Show more', showMore) : null);
}

/** Loads the list if it is visible. */
export async function showTrash() {
  if (byId('trash').hidden) return;
  loads += 1;
  const generation = loads;
  const list = await get('ls-removed').then(trashList, errorText);
  if (generation === loads) update(byId('removed'), [list]);
}
