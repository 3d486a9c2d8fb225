// Builds a tar archive as a blob. The browser reads the files while it sends, so none is held in memory.

const BLOCK = 512;
const encoder = new TextEncoder();

/** Builds a tar header (POSIX ustar). */
function tarHeader(name, length, type, modified = 0) {
  const block = new Uint8Array(BLOCK);
  const put = (at, text) => block.set(encoder.encode(text), at);
  put(0, name);
  put(100, '0000644\0');
  put(108, '0000000\0');
  put(116, '0000000\0');
  put(124, `${length.toString(8).padStart(11, '0').slice(-11)}\0`);
  put(136, `${Math.max(0, Math.floor(modified / 1000)).toString(8).padStart(11, '0')}\0`);
  put(148, '        ');
  put(156, type);
  put(257, 'ustar\0' + '00');
  put(148, `${block.reduce((sum, byte) => sum + byte, 0).toString(8).padStart(6, '0')}\0 `);
  return block;
}

const padding = (length) => new Uint8Array((BLOCK - (length % BLOCK)) % BLOCK);

/** Builds a record of an extended header, which starts with its own length. */
function paxRecord(name, value) {
  const bytes = encoder.encode(` ${name}=${value}\n`).length;
  let length = bytes + 1;
  while (String(length).length + bytes !== length) length = String(length).length + bytes;
  return `${length} ${name}=${value}\n`;
}

/** Builds an archive entry. The extended header holds the path and size, which may exceed the plain header's limits. */
function entry(path, file) {
  const extended = encoder.encode(paxRecord('path', path) + (file ? paxRecord('size', file.size) : ''));
  const parts = [tarHeader('./PaxHeaders/entry', extended.length, 'x'), extended, padding(extended.length)];
  parts.push(tarHeader('entry', file?.size ?? 0, file ? '0' : '5', file?.lastModified));
  if (file) parts.push(file, padding(file.size));
  return parts;
}

export function archive(items) {
  return new Blob([...items.flatMap(({ path, file }) => entry(path, file)), new Uint8Array(2 * BLOCK)]);
}

/** Puts each group of items into a numbered folder, so that several may have one name. */
export const wrap = (groups) => groups.flatMap((items, index) => items.map(({ path, file }) => ({ path: `${String(index).padStart(6, '0')}/${path}`, file })));
