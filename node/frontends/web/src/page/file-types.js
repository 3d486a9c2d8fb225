// Determines a file's type from its name, and provides the icon for each type.
import { formatSize, h } from './node.js';

const EXTENSIONS = {
  picture: 'jpg jpeg jpe jfif png gif webp bmp tif tiff heic heif hif avif svg ' +
    'dng cr2 cr3 crw nef nrw arw sr2 raf orf rw2 rwl pef srw 3fr erf dcr kdc mef',
  video: 'mp4 m4v mov webm mkv avi ogv mts m2ts 3gp',
  audio: 'mp3 m4a aac flac wav ogg oga opus aiff',
  PDF: 'pdf',
  document: 'txt md rtf odt doc docx pages tex epub log eml',
  spreadsheet: 'csv tsv ods xls xlsx numbers',
  presentation: 'odp ppt pptx',
  archive: 'zip tar gz tgz bz2 xz zst 7z rar iso dmg car',
  code: 'html css js ts json xml yaml yml toml ini sh py rs c h cpp go java sql',
};
const TYPES = new Map(Object.entries(EXTENSIONS).flatMap(([type, list]) => list.split(' ').map((end) => [end, type])));

const SHEET = 'M3 1.5h6.5L13 5v9.5H3z';
const FRAME = 'M1.5 2.5h13v11h-13z';
/** @type {Record<string, string>} */
const OUTLINES = {
  folder: 'M1.5 3h5l1.5 2h6.5v8.5h-13z',
  symlink: 'M2 8h11 M9 4l4 4 M9 12l4-4',
  encrypted: 'M3.5 7h9v7h-9z M5.5 7V5a2.5 2.5 0 0 1 5 0v2',
  file: `${SHEET} M9.5 1.5V5H13`,
  picture: `${FRAME} M1.5 11.5l4-4 4 4 2-2 3 3 M11 5.5h.1`,
  video: `${FRAME} M6.5 5.5l4 2.5-4 2.5z`,
  audio: 'M6 12V3.5L13.5 2v9 M6 12a2 2 0 1 1 0-.1 M13.5 11a2 2 0 1 1 0-.1',
  PDF: `${SHEET} M6.5 12V6.5h2a1.5 1.5 0 0 1 0 3h-2`,
  document: `${SHEET} M5.5 6.5h3 M5.5 9h5 M5.5 11.5h5`,
  spreadsheet: `${FRAME} M1.5 6h13 M1.5 10h13 M6 2.5v11`,
  presentation: 'M1.5 2.5h13V11h-13z M8 11l-3 3.5 M8 11l3 3.5',
  archive: 'M1.5 2.5h13v3h-13z M2.5 5.5h11v8h-11z M6.5 8h3',
  code: `${SHEET} M6.5 7L5 9l1.5 2 M9.5 7L11 9l-1.5 2`,
};

/** @param {{name: string, kind: string}} file */
export function typeOf({ name, kind }) {
  if (kind !== 'file') return kind === 'directory' ? 'folder' : kind;
  return TYPES.get(/\.(\w+)$/.exec(name)?.[1].toLowerCase() ?? '') ?? 'file';
}

/**
 * @param {{name: string, kind: string}} file
 * @returns {SVGElement}
 */
export function typeIcon(file) {
  const type = typeOf(file);
  return h('svg', { viewBox: '0 0 16 16', class: 'icon type', role: 'img', 'aria-label': type },
    h('path', { d: OUTLINES[type] ?? OUTLINES.file }));
}

/**
 * Formats an item's size. A subfolder's size is an upper bound, marked with `~`: to avoid walking the tree, it includes
 * the size of the directory listings.
 * @param {{kind: string, size: number}} item
 * @param {boolean} [isInside]
 */
export const sizeText = ({ kind, size }, isInside) => (isInside && kind === 'directory' ? '~' : '') + formatSize(size);
