// This machine's settings and recent log lines.
import { byId } from './node.js';
import { session } from './permissions.js';
import { reloadForm } from './settings-form.js';
import { showSettings } from './settings.js';

const REFRESH_MS = 2000;
let timer;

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
  await reloadForm();
}
