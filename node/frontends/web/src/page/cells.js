// Renders one item as a row of a list or as a tile of a grid.
import { sizeText, typeIcon } from './file-types.js';
import { formatTime, h } from './node.js';

/** @import { Item } from './items.js' */

/** While the page is scrolling, a tile must stay on it this long before its thumbnail is requested. */
const LINGER_MS = 80;
const DAYS = new Intl.DateTimeFormat(undefined, { dateStyle: 'long' });
const MONTH = new Intl.DateTimeFormat(undefined, { month: 'long', year: 'numeric', timeZone: 'UTC' });

let lastScroll = -Infinity;
addEventListener('scroll', () => { lastScroll = performance.now(); }, { capture: true });

/** @param {Item} item */
function checkbox({ name, isDeeper }) {
  if (isDeeper) return h('span', { class: 'check' });
  return h('label', { class: 'check' }, h('input', { type: 'checkbox', value: name, 'aria-label': `Select ${name}` }));
}

/**
 * @param {Item} item
 * @param {HTMLElement | null} menu
 * @param {HTMLElement | null} [state] An element to show below the name.
 * @returns {HTMLElement}
 */
export function row(item, menu, state) {
  const { name, href } = item;
  const size = sizeText(item, item.isInside);
  const date = item.date ? formatTime(item.date) : '';
  const note = item.note ? h('span', { class: item.hasConflict && 'warning' }, item.note) : null;
  const brief = h('span', { class: 'brief' }, [size, date].filter(Boolean).join(' · '));
  return h('li', { class: 'row', 'data-name': name },
    checkbox(item),
    h('a', { href, title: name, draggable: 'false' },
      typeIcon(item),
      h('span', { class: 'name' }, name, h('small', {}, note, state, brief)),
      item.machine ? h('span', { class: 'publisher' }, item.machine) : null,
      h('span', { class: 'date' }, date || '–'),
      h('span', { class: 'size' }, size)),
    menu ?? h('span', { class: 'square' }));
}

/** @param {Item} item */
function badge({ motion, video, seconds }) {
  if (motion) return h('span', { class: 'tile-badge' }, 'Live');
  if (!video) return '';
  const length = seconds ? `${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, '0')}` : 'Video';
  return h('span', { class: 'tile-badge playable' }, length);
}

/**
 * @param {string} month In the format `2026-05`.
 * @returns {HTMLElement}
 */
export function monthHeading(month) {
  const start = Date.parse(month);
  return h('li', { class: 'month' }, h('h3', {}, Number.isNaN(start) ? month : MONTH.format(start)));
}

/**
 * Returns the formatted range of dates on which the pictures and videos among `items` were taken.
 * @param {Item[]} items
 */
export function periodOf(items) {
  const times = items.filter((item) => item.thumbnail).flatMap(({ date }) => Date.parse(date ?? '') || []);
  return times.length ? DAYS.formatRange(Math.min(...times), Math.max(...times)) : '';
}

/**
 * @param {Item} item
 * @returns {HTMLElement}
 */
export function tile(item) {
  const { name, href, thumbnail } = item;
  const caption = h('span', { class: 'caption' }, name, item.note ? h('small', {}, item.note) : null);
  const link = h('a', { href, draggable: 'false' }, caption, badge(item));
  const cell = h('li', { class: 'tile', 'data-name': name }, checkbox(item), link);
  const showIcon = () => {
    cell.classList.add('plain');
    link.replaceChildren(typeIcon(item), caption, badge(item));
  };
  if (!thumbnail) {
    showIcon();
    return cell;
  }
  // The low priority lets other requests go first on the browser's six connections.
  const image = h('img', { alt: '', fetchpriority: 'low', decoding: 'async', draggable: 'false', onerror: showIcon });
  image.addEventListener('load', () => image.classList.add('loaded'));
  link.prepend(image);
  const request = () => { image.src = `${thumbnail}&size=small`; };
  if (performance.now() - lastScroll > LINGER_MS) request();
  else setTimeout(() => cell.isConnected && request(), LINGER_MS);
  return cell;
}

/**
 * Removes an element and aborts its media requests, so that the daemon does no work for content that is not visible.
 * @param {Element} element
 */
export function discard(element) {
  for (const medium of element.querySelectorAll('img, video, audio')) {
    medium.removeAttribute('src');
    if (medium instanceof HTMLMediaElement) medium.load();
  }
  element.remove();
}
