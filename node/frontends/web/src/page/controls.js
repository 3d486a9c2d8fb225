// Icon buttons and pop-up menus.
import { notifyError } from './dialog.js';
import { h } from './node.js';

const GLYPHS = {
  left: 'M10 3L5 8l5 5',
  right: 'M6 3l5 5-5 5',
  close: 'M3.5 3.5l9 9 M12.5 3.5l-9 9',
  more: 'M3 7.5a.5.5 0 1 0 .01 0 M8 7.5a.5.5 0 1 0 .01 0 M13 7.5a.5.5 0 1 0 .01 0',
  download: 'M8 2v8.5 M4.5 7L8 10.5 11.5 7 M2.5 13.5h11',
  sort: 'M5 13V3 M2.5 5.5L5 3l2.5 2.5 M11 3v10 M8.5 10.5L11 13l2.5-2.5',
  rows: 'M2 4h12 M2 8h12 M2 12h12',
  grid: 'M2 2h5v5H2z M9 2h5v5H9z M2 9h5v5H2z M9 9h5v5H9z',
  zoom: 'M7 2.5a4.5 4.5 0 1 0 .01 0 M10.5 10.5L14 14 M5 7h4 M7 5v4',
};
/** The gap in pixels between a menu and its button or the edge of the window. */
const MARGIN = 4;

/**
 * Buttons and links. A falsy element stands for an action that is not offered.
 * @typedef {(HTMLElement | false | null | undefined)[]} Actions
 */

/** @param {Actions} actions */
export const offered = (actions) => actions.flatMap((action) => action || []);

/**
 * @param {keyof typeof GLYPHS} name
 * @returns {SVGElement}
 */
export const glyph = (name) => h('svg', { viewBox: '0 0 16 16', class: 'icon glyph', 'aria-hidden': 'true' },
  h('path', { d: GLYPHS[name] }));

/**
 * @param {keyof typeof GLYPHS} name
 * @param {string} label
 * @param {() => unknown} onclick
 * @returns {HTMLButtonElement}
 */
export const glyphButton = (name, label, onclick) => h('button',
  { type: 'button', class: 'quiet square', 'aria-label': label, title: label, onclick }, glyph(name));

/**
 * Returns a button that opens a menu. The actions are created each time the menu opens, so they are never stale.
 * @param {string} label
 * @param {() => Actions | Promise<Actions>} actions
 * @param {keyof typeof GLYPHS} name
 */
export function menuButton(label, actions, name = 'more') {
  const button = glyphButton(name, label, async () => {
    try {
      if (button.ariaExpanded !== 'true') openMenu(button, offered(await actions()));
    } catch (error) {
      notifyError(error);
    }
  });
  button.ariaHasPopup = 'menu';
  button.ariaExpanded = 'false';
  return button;
}

/**
 * @param {HTMLElement} button
 * @param {HTMLElement[]} items
 */
function openMenu(button, items) {
  if (!button.isConnected || button.ariaExpanded === 'true') return;
  /** @type {HTMLElement} */
  const menu = h('div', { class: 'popup', role: 'menu', 'aria-label': button.ariaLabel }, items);
  // This overlay catches the click that closes the menu, which would otherwise open the row underneath.
  const shield = h('div', { class: 'shield' }, menu);
  const close = () => {
    shield.remove();
    removeEventListener('hashchange', close);
    button.ariaExpanded = 'false';
    button.focus({ preventScroll: true });
  };
  for (const item of items) item.role ??= 'menuitem';
  // The menu closes before the action runs, so that a dialog opened by the action returns the focus to the button.
  shield.addEventListener('click', close, { capture: true });
  addEventListener('hashchange', close);
  menu.addEventListener('keydown', (event) => {
    const index = items.findIndex((item) => item === event.target);
    const next = { ArrowDown: (index + 1) % items.length, ArrowUp: index - 1, Home: 0, End: -1 }[event.key];
    event.stopPropagation();
    if (next !== undefined) items.at(next)?.focus();
    else if (event.key === 'Escape' || event.key === 'Tab') close();
    else return;
    event.preventDefault();
  });
  button.closest('dialog, main, header')?.append(shield);
  const { top, right, bottom } = button.getBoundingClientRect();
  const fitsBelow = bottom + menu.offsetHeight + 2 * MARGIN < innerHeight;
  menu.style.top = `${fitsBelow ? bottom + MARGIN : Math.max(MARGIN, top - menu.offsetHeight - MARGIN)}px`;
  menu.style.right = `${Math.min(innerWidth - right, innerWidth - menu.offsetWidth - MARGIN)}px`;
  button.ariaExpanded = 'true';
  items[0]?.focus({ preventScroll: true });
}
