// This machine's role, settings and recent log lines.
import { actionButton, openDialog } from './dialog.js';
import { byId, h, post, update } from './node.js';
import { session } from './permissions.js';
import { showSettings } from './settings.js';

const REFRESH_MS = 2000;
let timer;
/** @type {string | undefined} */
let shownRole;

async function refreshLog() {
  const text = await (await fetch('api/v1/log')).text();
  const element = byId('log');
  if (element.textContent === text) return;
  // The log scrolls along only if the reader is at its end.
  const atEnd = element.scrollTop + element.clientHeight >= element.scrollHeight - 4;
  element.textContent = text;
  if (atEnd) element.scrollTop = element.scrollHeight;
}

/** Loads the view, and polls the log while the view is visible. */
export async function showMachine(visible) {
  clearInterval(timer);
  byId('diagnostics').hidden = !session.owner;
  if (!visible || !session.owner) return;
  timer = setInterval(() => refreshLog().catch(() => {}), REFRESH_MS);
  refreshLog().catch(() => {});
  const settings = await (await fetch('api/v1/settings')).json();
  showSettings(Object.fromEntries(settings));
  const row = ([name, value]) => h('tr', {}, h('th', { scope: 'row' }, name), value === null ? h('td', { class: 'muted' }, 'automatic') : h('td', {}, value));
  byId('settings').tBodies[0].replaceChildren(...settings.map(row));
}

/**
 * Shows the role, with a button for the other one.
 * @param {'full' | 'light'} role
 */
export function showRole(role) {
  if (role === shownRole) return;
  shownRole = role;
  const other = role === 'full' ? 'light' : 'full';
  const change = role === 'full' ? 'Make it light' : 'Let it keep copies';
  const offer = async () => {
    const [{ effect }] = await post('role', { role: other });
    openDialog(`${change}?`, h('p', {}, effect), 'Change the role', () => post('role', { role: other, apply: true }));
  };
  const holds = role === 'full' ? 'keeps copies for other machines' : 'is light: it stores only its pins, unsent changes and a cache';
  update(byId('role'), [`This machine ${holds}. `, session.owner ? actionButton(change, offer) : '']);
}
