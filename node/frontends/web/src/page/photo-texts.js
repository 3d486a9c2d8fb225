// Messages about pictures and videos, shared by the folder view and the Photos view.
import { h, plural } from './node.js';
import { capitalized } from './parts.js';

/** @type {Record<string, {formats: string, debian: string}>} */
const PROGRAMS = {
  libheif: { formats: 'HEIC and AVIF photos', debian: 'libheif-examples' },
  ffmpeg: { formats: 'videos and TIFF pictures', debian: 'ffmpeg' },
};

/**
 * @param {number} pictures
 * @param {number} videos
 */
export function photoCount(pictures, videos) {
  return [pictures && plural(pictures, 'picture'), videos && plural(videos, 'video')].filter(Boolean).join(', ');
}

/**
 * Returns advice on installing the programs that are missing for thumbnails, if there are any.
 * @param {string[]} missing
 * @returns {HTMLElement[]}
 */
export function installAdvice(missing) {
  if (!missing.length) return [];
  const formats = missing.map((name) => PROGRAMS[name].formats).join(', and of ');
  const packages = missing.map((name) => PROGRAMS[name].debian).join(' ');
  return [h('p', { class: 'photo-advice' },
    `For thumbnails of ${formats}, install ${missing.join(' and ')} on the machine that serves this page, and reload. `,
    'On Debian or Ubuntu: ', h('code', {}, `sudo apt install ${packages}`))];
}

/**
 * Fetches a thumbnail again to find out why it failed to load, because an image element does not report the reason.
 * @param {string} url
 */
export async function thumbnailRefusal(url) {
  try {
    const response = await fetch(url);
    return response.ok ? 'Reload the page to try again.' : `${capitalized((await response.text()).trim())}.`;
  } catch {
    return 'This machine is not responding.';
  }
}
