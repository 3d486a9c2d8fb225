// This machine's settings and recent log lines.
import { byId, h } from './node.js';

const REFRESH_MS = 2000;
let timer;

async function refreshLog() {
  const text = await (await fetch('/api/v1/log')).text();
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
  if (!visible) return;
  timer = setInterval(() => refreshLog().catch(() => {}), REFRESH_MS);
  refreshLog().catch(() => {});
  const settings = await (await fetch('/api/v1/settings')).json();
  const row = ([name, value]) => h('tr', {}, h('th', { scope: 'row' }, name), value === null ? h('td', { class: 'muted' }, 'automatic') : h('td', {}, value));
  byId('settings').tBodies[0].replaceChildren(...settings.map(row));
}
