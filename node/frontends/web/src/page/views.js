// Keeps the views other than Files up to date. Only the visible view sends requests to the daemon.
import { alertsSection, showAlerts } from './alerts.js';
import { backupsSection, showBackups } from './backups.js';
import { reloadConflicts } from './conflicts.js';
import { drillSection, showDrill } from './drill.js';
import { erasuresSection, reloadErasures } from './erase.js';
import { friendsSection, reloadFriends } from './friends.js';
import { reloadLinks } from './links.js';
import { byId } from './node.js';
import { phonesSection, reloadLogins } from './phone.js';
import { reloadPhotos } from './photos-view.js';
import { formSection } from './settings-form.js';
import { settingsSection } from './settings.js';
import { reloadSpace } from './space.js';
import { ownFoldersSection, showSyncStates } from './sync-state.js';
import { reloadTrash } from './trash-view.js';

/** @type {Record<string, (() => Promise<void>) | undefined>} */
const RELOADERS = {
  photos: reloadPhotos,
  trash: reloadTrash,
  conflicts: reloadConflicts,
  space: reloadSpace,
  links: reloadLinks,
};

/** @type {Record<string, (() => Promise<void>)[] | undefined>} The lists that change without a new version. */
const POLLED = { network: [reloadLogins, reloadFriends], trash: [reloadErasures] };
const POLL_MS = 3000;

let visible = '';
let polledAt = 0;

function poll() {
  polledAt = performance.now();
  for (const reload of POLLED[visible] ?? []) reload();
}

byId('details')?.before(alertsSection, backupsSection, friendsSection, drillSection, phonesSection);
byId('machine-title')?.after(ownFoldersSection, formSection, settingsSection);
byId('trash-title')?.after(erasuresSection);

export function reloadOtherViews() {
  RELOADERS[visible]?.();
}

/** @param {string} view */
export function showOtherView(view) {
  visible = view;
  reloadOtherViews();
  poll();
}

/** @param {{ status: import('./reports.js').Status }} snapshot */
export function updateOtherViews({ status }) {
  showSyncStates(status);
  showAlerts(status);
  showBackups(status);
  showDrill(status);
  if (performance.now() - polledAt > POLL_MS) poll();
}
