// Switches between the views, receives live updates and shows the daemon's verdict.
import { showBanner, showDisconnected, showLevel } from './banner.js';
import { byId, get, machineName, sharedLabels, update } from './node.js';
import { showNetwork } from './network.js';
import { scheduleLoad, load, showContent } from './content.js';
import { invalidateEntry } from './entry.js';
import { askFirstRun } from './first-run.js';
import { showMachine } from './machine.js';
import { showRejoin } from './lock-out.js';
import { session } from './permissions.js';
import { currentRoute, recordParents } from './route.js';
import { showOtherView, updateOtherViews } from './views.js';

let events;
/** Which machine syncs which folder. That decides what may be edited, and changes without a new version. */
let syncing;

function showView(event) {
  recordParents();
  const { view, path, photo } = currentRoute();
  const visible = path.length ? 'entry' : view;
  for (const section of document.querySelectorAll('main > section')) section.hidden = section.id !== visible;
  for (const link of document.querySelectorAll('nav a')) link.ariaCurrent = link.hash === `#${view}` ? 'page' : null;
  document.body.dataset.view = visible;
  document.title = [...path.slice(-1), 'p2p-node'].join(' · ');
  // These two return to where they were left.
  if (view !== 'content' && view !== 'photos') byId('main').scrollTop = 0;
  // The link that was followed is about to go. The viewer keeps its folder, and returns the focus by itself.
  const isViewer = photo || document.querySelector('.viewer');
  if (event && view === 'content' && !isViewer && !document.activeElement.closest('#notice')) byId('main').focus();
  showContent();
  showOtherView(view);
  showMachine(view === 'machine').catch(() => {});
}

function onSnapshot(snapshot) {
  const { status } = snapshot;
  const shared = status.machines.filter((machine) => machine.has_namesake).map(({ label }) => label);
  if (shared.some((label) => !sharedLabels.has(label))) scheduleLoad();
  sharedLabels.clear();
  for (const label of shared) sharedLabels.add(label);
  update(byId('name'), [`${status.network} · ${machineName(status.peer_id, status.label)}`]);
  showBanner(status, snapshot.remedies);
  document.body.toggleAttribute('data-pair', status.overview.is_pair);
  document.body.dataset.network = status.private ? 'private' : 'open';
  showNetwork(snapshot);
  showRejoin(snapshot.needs_join_code);
  updateOtherViews(snapshot);
  const before = syncing;
  syncing = JSON.stringify(status.machines.flatMap(({ folders }) => folders.map(({ name }) => name)));
  if (before && before !== syncing) {
    invalidateEntry();
    showContent();
  }
}

/** @param {string} level */
function onLevel(level) {
  update(byId('name'), [session.login.label]);
  showLevel(level);
}

function connect() {
  events = new EventSource('api/v1/live');
  events.addEventListener('glance', (event) => onSnapshot(JSON.parse(event.data)));
  events.addEventListener('level', (event) => onLevel(JSON.parse(event.data)));
  events.addEventListener('update', scheduleLoad);
  events.addEventListener('open', load);
  // A changed setting restarts the node.
  events.addEventListener('open', () => showMachine(!byId('machine').hidden).catch(() => {}));
  events.addEventListener('error', () => {
    showDisconnected();
    // An event stream does not tell its status. This request leaves the page if the login has ended.
    get('session').catch(() => {});
  });
}

function disconnect() {
  events?.close();
  events = undefined;
}

/** Keeps the connection only while the page is visible: all tabs and cached pages share six connections to a host. */
function onVisibilityChange() {
  if (document.visibilityState !== 'visible') disconnect();
  else if (!events) connect();
}

// Following the link would replace the address of the open folder.
byId('skip').addEventListener('click', (event) => {
  event.preventDefault();
  byId('main').focus();
});
addEventListener('hashchange', showView);
document.addEventListener('visibilitychange', onVisibilityChange);
addEventListener('pageshow', onVisibilityChange);
// A notice is about the view that is left. One that offers Undo stays.
document.querySelector('nav').addEventListener('click', () => {
  if (byId('notice').querySelectorAll('button').length < 2) byId('notice').replaceChildren();
});
addEventListener('pagehide', disconnect);
if (session.first_run) askFirstRun();
showView();
onVisibilityChange();
