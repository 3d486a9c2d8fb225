// Finds the version that an address stands for, and says if it is not the only current one.
import { formatSize, formatTime, get, h, publisherName } from './node.js';
import { awaited, note, record } from './parts.js';
import { exactReference, itemAt } from './references.js';
import { pathRefusal, restoreButton } from './restore.js';
import { address, currentRoute } from './route.js';

/** Returns the id and label of the machine that tells a line from its namesakes. */
export const ownerOf = (line) => (line.owner ? [line.owner.peer_id, line.owner.label] : [line.publisher, line.publisher_label]);

function addressOf(line, query, inside = []) {
  return address([line.name, ...inside], new URLSearchParams({ machine: ownerOf(line)[0].slice(-8), ...query }).toString());
}

/** Returns the address of a catalogue entry, or of a path in it. It follows the new versions of all machines. */
export const entryAddress = (line, inside) => addressOf(line, line.hasNamesake && !line.owner ? { cid: line.cid } : {}, inside);

/**
 * Returns the address of one version, or of a path in it.
 * @param {import('./reports.js').VersionId} line
 * @param {string[]} [inside]
 */
export const versionAddress = ({ name, publisher, version }, inside) => (
  addressOf({ name, publisher }, { version }, inside));

/**
 * Returns the version at an address, if there is one. `namesakes` are the catalogue's lines with that name, newest first.
 * In the result, `source` reads this very version, `target` edits it, and `reference` stands for all versions.
 */
export async function findEntry({ path: [name], query }, namesakes) {
  const { machine = '', cid = '', version } = Object.fromEntries(new URLSearchParams(query));
  let [found] = await get('entry', { name, machine, cid, ...(version && { version }) });
  if (!found && !version) {
    // An unnamed entry is listed under its file name. A later file with that name must not take over its address.
    const line = namesakes.findLast((other) => other.publisher.endsWith(machine) && other.cid.endsWith(cid));
    if (line) return { ...line, time: line.updated, source: line.cid, reference: line.cid, versions: [], heads: [], isCurrent: true, changeable: true };
    // The version that told namesakes apart may have been dropped.
    if (cid) [found] = await get('entry', { name, machine });
  }
  if (!found) return undefined;
  const { reference, target, changeable, owner } = found;
  const versions = await get('history', { reference, brief: true });
  const find = (publisher, number) => versions.find((line) => !line.removed && line.publisher.endsWith(publisher) && line.version === number);
  const heads = found.heads.flatMap((head) => find(head.publisher, head.version) ?? []);
  const line = version ? find(machine, Number(version)) : heads[0];
  const isCurrent = line === heads[0];
  return line && { ...line, source: exactReference(line), reference, target, owner, versions, heads, isCurrent, changeable, editable: changeable && !version };
}

/**
 * Returns a function that goes from the page of an earlier version to the current one, unless the user has left it.
 * @param {import('./reports.js').FoundEntry} entry
 * @param {string[]} inside
 */
export function returnToCurrent(entry, inside) {
  const { hash } = location;
  const isEarlier = new URLSearchParams(currentRoute().query).has('version');
  return () => {
    if (isEarlier && location.hash === hash) location.hash = entryAddress(entry, inside);
  };
}

/**
 * Offers to restore what is on display, and no more than that.
 * @param {import('./reports.js').FoundEntry} entry
 * @param {string[]} inside
 */
async function restoreOffer(entry, inside) {
  const done = returnToCurrent(entry, inside);
  if (!inside.length) return [restoreButton(entry, entry, { inside, text: 'Make current', done })];
  if (await pathRefusal(entry)) return [];
  const { kind, cid } = await itemAt(exactReference(entry, inside));
  const current = await itemAt(exactReference(entry.heads[0], inside)).catch(() => null);
  if (current?.cid === cid) return [note('Unchanged since then')];
  const text = kind === 'directory' ? 'Restore this folder' : 'Restore this file';
  return [restoreButton(entry, entry, { inside, text, done })];
}

/** Says that the version on display is not the current one, or that others are in conflict with it. */
export function versionBanner(entry) {
  const inside = currentRoute().path.slice(1);
  if (!entry.isCurrent) {
    const origin = `${publisherName(entry)}, ${formatTime(entry.time)}`;
    return h('div', { id: 'others', class: 'earlier-version' },
      h('p', {}, `This is version ${entry.version} of ${entry.name}, from ${origin}. `,
        h('a', { href: entryAddress(entry, inside) }, 'Open the current one')),
      awaited(restoreOffer(entry, inside), ''));
  }
  if (entry.heads.length < 2) return null;
  const done = returnToCurrent(entry, []);
  const row = (line, index) => record({
    text: [
      h('a', { href: index ? versionAddress(line) : entryAddress(entry) }, `Version ${line.version}`),
      index ? '' : ' (current)',
      note(`${publisherName(line)}, ${formatTime(line.time)} · ${formatSize(line.size)}`),
    ],
    actions: [restoreButton(entry, line, { inside: [], text: index ? 'Make current' : 'Keep', done })],
  });
  return h('div', { id: 'others' },
    h('p', {}, `Conflict: ${entry.name} was changed on ${entry.heads.map(publisherName).join(' and on ')}. `,
      h('a', { href: '#conflicts' }, 'Compare them'), ', or choose one. The rest stay under Versions.'),
    h('ul', { class: 'records' }, entry.heads.map(row)));
}
