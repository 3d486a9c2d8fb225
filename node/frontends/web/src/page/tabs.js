// The navigation tabs. A phone shows Files, Photos and Trash, plus Conflicts if there are any. The other views are in a
// menu.
import { menuButton } from './controls.js';
import { actionButton } from './dialog.js';
import { get, h } from './node.js';
import { session } from './permissions.js';
import { askToLogOut } from './phone.js';
import { VIEWS } from './route.js';

const EVERYDAY_VIEWS = ['#content', '#photos', '#trash'];
/**
 * The minimum interval between conflict counts. Each count walks all two-way folders, and a sync creates many versions.
 */
const COUNT_PAUSE_MS = 5000;

const tabs = /** @type {HTMLAnchorElement[]} */ ([...document.querySelectorAll('#views a')]);
const conflictsTab = /** @type {HTMLAnchorElement} */ (tabs.find(({ hash }) => hash === '#conflicts'));
const count = h('span', { class: 'count' });

/**
 * The latest catalogue, if its conflicts have not been counted yet.
 * @type {import('./reports.js').CatalogueLine[] | undefined}
 */
let uncounted;
let isCounting = false;

/** @param {import('./reports.js').CatalogueLine[]} catalogue */
export async function countConflicts(catalogue) {
  uncounted = catalogue;
  if (isCounting) return;
  isCounting = true;
  while (uncounted) {
    const names = uncounted.filter(({ others }) => others?.length);
    uncounted = undefined;
    // Errors are ignored here. The Conflicts view, which is always reachable from the menu, reports them.
    const files = await get('conflicts').catch(() => []);
    const total = names.length + files.length;
    count.textContent = total || '';
    conflictsTab.classList.toggle('occasional', !total);
    await new Promise((resolve) => { setTimeout(resolve, COUNT_PAUSE_MS); });
  }
  isCounting = false;
}

function menuItems() {
  const { login } = session;
  const rest = tabs.filter((tab) => !tab.hidden && tab.classList.contains('occasional'));
  return [
    ...rest.map(({ hash, textContent }) => h('a', { href: hash }, textContent)),
    login && actionButton('Log out', () => askToLogOut(login)),
  ];
}

for (const tab of tabs) {
  tab.hidden = !VIEWS.includes(tab.hash.slice(1));
  tab.classList.toggle('occasional', !EVERYDAY_VIEWS.includes(tab.hash));
}
conflictsTab.append(count);
document.body.toggleAttribute('data-device', Boolean(session.login));
const menu = menuButton('Menu', menuItems, 'rows');
menu.id = 'menu';
document.querySelector('header')?.append(menu);
