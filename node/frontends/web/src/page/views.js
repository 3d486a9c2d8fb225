// Keeps the views other than Files up to date. Only the visible view sends requests to the daemon.
import { alertsSection, showAlerts } from './alerts.js';
import { reloadConflicts } from './conflicts.js';
import { drillSection, showDrill } from './drill.js';
import { reloadLinks } from './links.js';
import { byId } from './node.js';
import { phonesSection, reloadLogins } from './phone.js';
import { reloadPhotos } from './photos-view.js';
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
  network: reloadLogins,
};

let visible = '';

byId('details')?.before(alertsSection, drillSection, phonesSection);
byId('machine-title')?.after(ownFoldersSection, settingsSection);

export function reloadOtherViews() {
  RELOADERS[visible]?.();
}

/** @param {string} view */
export function showOtherView(view) {
  visible = view;
  reloadOtherViews();
}

/** @param {{ status: import('./reports.js').Status }} snapshot */
export function updateOtherViews({ status }) {
  showSyncStates(status);
  showAlerts(status);
  showDrill(status);
}
