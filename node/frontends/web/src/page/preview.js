// Shows a file in the page: a picture, a video, audio, a PDF or text.
import { typeIcon } from './file-types.js';
import { contentUrl, formatSize, h, request } from './node.js';
import { thumbnailRefusal } from './photo-texts.js';
import { contentReference, nameOf, thumbnailUrl } from './stored.js';

/** @import { Stored } from './stored.js' */
/** @typedef {Pick<import('./items.js').Item, 'name' | 'kind' | 'size' | 'original' | 'thumbnail'>} Medium */

/** The maximum size of a text preview. A browser lays out this much text without a noticeable pause. */
const TEXT_BYTES = 256 * 1024;
/** A larger picture may take more memory than a phone's browser has. */
const MAX_ORIGINAL_BYTES = 64 * 1024 * 1024;

/**
 * @param {{item: {name: string, kind: string}}} stored
 * @param {(Node | string)[]} explanation
 * @returns {HTMLElement}
 */
export const noPreview = ({ item }, ...explanation) => h('div', { class: 'blank' }, typeIcon(item), explanation);

/**
 * Shows the large thumbnail. If that fails, it tries the original file, whose format the browser may support.
 * @param {Medium} item
 * @returns {HTMLImageElement}
 */
export function picturePreview(item) {
  const { name, original } = item;
  const large = `${item.thumbnail}&size=large`;
  const image = h('img', { src: large, alt: name, draggable: 'false' });
  image.addEventListener('error', () => {
    if (image.getAttribute('src') === large && item.size <= MAX_ORIGINAL_BYTES) {
      image.src = original;
    } else {
      const link = h('a', { href: original, target: '_blank' }, 'Open the original');
      const reason = h('span');
      image.replaceWith(noPreview({ item }, 'This picture cannot be shown here.', reason, link));
      thumbnailRefusal(large).then((text) => reason.append(text));
    }
  });
  // Thumbnails are not animated, so a GIF is replaced by the original.
  if (/\.gif$/i.test(name)) image.addEventListener('load', () => { image.src = original; }, { once: true });
  return image;
}

/**
 * @param {Medium} item
 * @param {'audio' | 'video'} tag
 * @returns {HTMLMediaElement}
 */
export function player(item, tag) {
  const { name, original: src, thumbnail } = item;
  // A poster is needed, because an iPhone shows no frame until the video plays.
  const poster = tag === 'video' && thumbnail && `${thumbnail}&size=large`;
  const element = h(tag, { src, poster, controls: true, playsinline: true, preload: 'metadata', 'aria-label': name });
  element.addEventListener('error', () => {
    element.replaceWith(noPreview({ item }, 'This browser cannot play this file. Download it to play it.'));
  });
  return element;
}

/**
 * Decodes `bytes` as text, or returns undefined for binary data.
 * @param {Uint8Array} bytes
 * @param {boolean} isPart Whether `bytes` is only the start of the file, and so may end inside a character.
 */
function decodeText(bytes, isPart) {
  const encoding = { '255,254': 'utf-16le', '254,255': 'utf-16be' }[bytes.subarray(0, 2).join()] ?? 'utf-8';
  let text;
  try {
    text = new TextDecoder(encoding, { fatal: true }).decode(bytes, { stream: isPart });
  } catch {
    // Falls back to Windows-1252 for text from older programs. Control characters indicate binary data.
    text = new TextDecoder('windows-1252').decode(bytes);
    if (/[^\P{Cc}\s]/u.test(text)) return undefined;
  }
  return text.includes('\0') ? undefined : text;
}

/**
 * Returns a preview based on the content type that the daemon sends, because a stored name may lack the file's
 * extension.
 * @param {Stored} stored
 * @param {AbortSignal} signal
 * @returns {Promise<HTMLElement>}
 */
export async function filePreview(stored, signal) {
  if (stored.item.size === 0) return noPreview(stored, 'This file is empty.');
  const url = contentUrl(contentReference(stored));
  const response = await request(url, { headers: { range: `bytes=0-${TEXT_BYTES - 1}` }, signal });
  if (!response.ok) throw new Error('No connected machine has this file.');
  const type = response.headers.get('content-type') ?? '';
  const bytes = new Uint8Array(await response.arrayBuffer());
  const medium = { ...stored.item, name: nameOf(stored), original: url, thumbnail: thumbnailUrl(stored) };
  if (type.startsWith('image/') || stored.item.picture) return picturePreview(medium);
  if (type.startsWith('video/')) return player(medium, 'video');
  if (type.startsWith('audio/')) return player(medium, 'audio');
  if (type === 'application/pdf') {
    const link = h('a', { href: url, target: '_blank' }, 'Open the PDF in a new tab');
    if (navigator.pdfViewerEnabled === false) return noPreview(stored, 'This browser cannot preview PDFs.', link);
    return h('div', {}, h('iframe', { src: url, title: nameOf(stored) }), link);
  }
  const isPart = stored.item.size > bytes.length;
  const text = decodeText(bytes, isPart);
  if (text === undefined) return noPreview(stored, 'There is no preview for this type of file.');
  return h('div', {}, h('pre', { tabindex: 0, role: 'region', 'aria-label': `Text of ${nameOf(stored)}` }, text),
    isPart ? h('p', { class: 'muted' }, `Showing the first ${formatSize(TEXT_BYTES)}. Download to see it all.`) : null);
}
