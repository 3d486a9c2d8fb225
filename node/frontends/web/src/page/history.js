// The Versions section: the history of a file, or the versions of a folder with the changes in each.
import { changeSummary, changeWord, countsText } from './changes.js';
import { contentUrl, formatSize, formatTime, get, h, publisherName } from './node.js';
import { awaited, capitalized, longList, note, record } from './parts.js';
import { exactReference } from './references.js';
import { pathRefusal, restoreButton } from './restore.js';
import { entryAddress, returnToCurrent, versionAddress } from './versions.js';

/** @import { FoundEntry, Version } from './reports.js' */

/**
 * @typedef {object} Past
 * @property {FoundEntry} entry
 * @property {string[]} inside
 * @property {boolean} isFolder
 * @property {Version[]} lines Newest first.
 * @property {string | null} refusal Why nothing can be restored.
 */

const FIRST_ROWS = 5;

/**
 * @param {Version} line
 * @param {string[]} inside
 */
const isFormerPath = ({ path }, inside) => path !== undefined && path.normalize() !== inside.join('/').normalize();

/**
 * @param {Past} past
 * @param {Version} line
 */
function folderChanges({ entry, inside, lines }, line) {
  if (line.removed || line.change === 'added' || line.change === 'moved') return null;
  const heads = entry.heads.map((head) => exactReference(head));
  // The comparison skips heads, because a head cannot be the predecessor of another version.
  const older = lines.slice(lines.indexOf(line) + 1)
    .find((other) => !other.removed && !heads.includes(exactReference(other)));
  const counts = entry.versions.find((other) => exactReference(other) === exactReference(line))?.changes;
  const current = line.current ? entry : undefined;
  if (older) return changeSummary({ older, newer: line, inside, current }, counts);
  return counts && !inside.length ? note(countsText(counts)) : null;
}

/**
 * @param {Past} past
 * @param {Version} line
 */
function versionActions({ entry, inside: asked, isFolder, lines, refusal }, line) {
  if (line.removed || line.current) return [];
  const inside = line.path?.split('/') ?? asked;
  const href = contentUrl(exactReference(line, inside), { download: true });
  const label = `Download version ${line.version}`;
  const download = h('a', { href, class: 'button quiet', 'aria-label': label }, 'Download');
  const isSame = lines.some(({ current, cid }) => current && cid === line.cid);
  const plain = isFolder ? 'Restore' : 'Restore this file';
  const text = isFormerPath(line, asked) ? `Restore as ${inside.at(-1)}` : plain;
  const restore = refusal ? null : restoreButton(entry, line, { inside, text, done: returnToCurrent(entry, asked) });
  return isSame ? [note('Same as the current one')] : [isFolder ? null : download, restore];
}

/**
 * @param {Past} past
 * @param {Version} line
 */
function versionRow(past, line) {
  const { entry } = past;
  const inside = line.path?.split('/') ?? past.inside;
  const title = `Version ${line.version}`;
  const href = line.current ? entryAddress(entry, inside) : versionAddress(line, inside);
  const change = line.removed ? 'removed' : line.change;
  const verb = change ? capitalized(changeWord(change)) : 'Saved';
  const event = `${line.moved_to ? `Moved to ${line.moved_to}` : verb} on ${line.device ?? publisherName(line)}`;
  return record({
    text: [
      h('strong', {}, line.removed ? title : h('a', { href }, title)),
      line.current ? ' (current)' : null,
      isFormerPath(line, past.inside) ? `, as ${line.path}` : null,
      note(`${event}, ${formatTime(line.time)}`, line.removed ? null : ` · ${formatSize(line.size)}`),
      past.isFolder ? folderChanges({ ...past, inside }, line) : null,
    ],
    actions: versionActions(past, line),
  });
}

/** @param {Past} past */
function versionList(past) {
  const { lines, refusal } = past;
  return [
    longList(lines, (line) => versionRow(past, line), { shown: FIRST_ROWS }),
    refusal && lines.length > 1 ? note(`To recover a version, download it. ${refusal}`) : null,
  ];
}

/**
 * Returns the versions of the file or folder `item`, which is at the path `inside` of an entry.
 * @param {FoundEntry} entry
 * @param {string[]} inside
 * @param {{ kind: string }} item
 * @returns {HTMLElement}
 */
export function historySection(entry, inside, item) {
  if (!entry.versions.length) return h('div');
  const isFolder = item.kind === 'directory';
  const load = async () => {
    // `entry.versions` lacks the change counts, so a folder's history is fetched again in full.
    const versions = isFolder ? await get('history', { reference: entry.reference }) : entry.versions;
    const past = { entry: { ...entry, versions }, inside, isFolder };
    if (!inside.length) return versionList({ ...past, lines: versions, refusal: null });
    const reference = exactReference(entry, inside);
    const [lines, refusal] = await Promise.all([get('history', { reference }), pathRefusal(entry)]);
    return versionList({ ...past, lines, refusal });
  };
  // For a folder the heading is visually hidden, because its tab has the same title.
  const title = h('h3', { class: isFolder && 'visually-hidden' }, 'Versions');
  return h('div', { id: 'versions' }, title, awaited(load()));
}
