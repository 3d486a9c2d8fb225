// Finds the version that an address stands for, and shows the other versions of its name.
import { actionButton } from './dialog.js';
import { formatSize, formatTime, get, h, publisherName } from './node.js';
import { address } from './route.js';
import { restore } from './trash.js';

const exactReference = ({ publisher, name, version }) => `${publisher}/${name}@${version}`;

/** Returns the id and label of the machine that tells a line from its namesakes. */
export const ownerOf = (line) => (line.owner ? [line.owner.peer_id, line.owner.label] : [line.publisher, line.publisher_label]);

function addressOf(line, query, inside = []) {
  return address([line.name, ...inside], new URLSearchParams({ machine: ownerOf(line)[0].slice(-8), ...query }).toString());
}

/** Returns the address of a catalogue entry, or of a path in it. It follows the new versions of all machines. */
export const entryAddress = (line, inside) => addressOf(line, line.hasNamesake && !line.owner ? { cid: line.cid } : {}, inside);

const versionAddress = (line) => addressOf(line, { version: line.version });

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
  const versions = await get('history', { reference });
  const find = (publisher, number) => versions.find((line) => !line.removed && line.publisher.endsWith(publisher) && line.version === number);
  const heads = found.heads.flatMap((head) => find(head.publisher, head.version) ?? []);
  const line = version ? find(machine, Number(version)) : heads[0];
  const isCurrent = line === heads[0];
  return line && { ...line, source: exactReference(line), reference, target, owner, versions, heads, isCurrent, changeable, editable: changeable && !version };
}

function restoreButton(entry, line, text) {
  const run = async () => {
    const { hash } = location;
    await restore(exactReference(line), `version ${line.version} of ${line.name}`);
    if (!entry.editable && location.hash === hash) location.hash = entryAddress(entry);
  };
  return entry.changeable ? actionButton(text, run) : null;
}

function versionRow(entry, line, verb) {
  const [title, isCurrent] = [`Version ${line.version}`, line === entry.heads[0]];
  return h('li', {},
    h('div', {}, line.removed ? title : h('a', { href: isCurrent ? entryAddress(entry) : versionAddress(line) }, title), isCurrent ? ' (current)' : '',
      h('div', { class: 'muted' }, `${publisherName(line)}, ${formatTime(line.time)} · ${line.removed ? 'removed' : formatSize(line.size)}`)),
    verb && !line.removed ? restoreButton(entry, line, verb) : null);
}

/** Says that the version on display is not the current one, or that others were changed apart from it. */
export function versionBanner(entry) {
  if (!entry.isCurrent) {
    return h('div', { id: 'others' }, h('p', {}, `This is version ${entry.version} of ${entry.name}, from ${publisherName(entry)}. `,
      h('a', { href: entryAddress(entry) }, 'Open the current one')), restoreButton(entry, entry, 'Make current'));
  }
  if (entry.heads.length < 2) return null;
  return h('div', { id: 'others' }, h('p', {}, `${entry.name} was changed on several machines apart. Choose one; the rest stay under Versions.`),
    h('ul', { class: 'listing versions' }, entry.heads.map((line, index) => versionRow(entry, line, index ? 'Make current' : 'Keep'))));
}

/** Lists the versions of all machines. */
export function versionList(entry) {
  if (entry.versions.length < 2) return null;
  return h('div', { id: 'versions' }, h('h3', {}, 'Versions'),
    h('ul', { class: 'listing versions' }, entry.versions.map((line) => versionRow(entry, line, line !== entry.heads[0] && 'Restore'))));
}
