// Switches between the views, receives live updates and shows the daemon's verdict.
import { byId, formatTime, get, machineName, update } from './node.js';
import { showNetwork } from './network.js';
import { scheduleLoad, load, showContent } from './content.js';
import { invalidateEntry } from './entry.js';
import { askFirstRun } from './first-run.js';
import { showMachine, showRole } from './machine.js';
import { withCode } from './parts.js';
import { session } from './permissions.js';
import { showRemedies } from './remedies.js';
import { currentRoute, recordParents } from './route.js';
import { showOtherView, updateOtherViews } from './views.js';

/** Maximum number of absences described below the verdict. The table of machines has all. */
const MAX_ABSENCES = 3;

/** The verdict for a login that sees only some folders, and so gets no details. */
const LEVELS = {
  safe: 'Safe',
  empty: 'Nothing is stored yet',
  unknown: 'The copies are not confirmed yet',
  warning: 'Not all files are safe yet',
  critical: 'Files are in danger',
};
const ASK_OWNER = 'Something needs attention. If this lasts, tell the person who looks after these files.';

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

function showVerdict(level, summary, sentences = [], remedies = []) {
  document.body.dataset.level = level;
  update(byId('state'), withCode(summary));
  update(byId('advice'), sentences.flatMap((sentence) => [...withCode(sentence), ' ']));
  byId('advice').hidden = !sentences.length;
  showRemedies(remedies);
}

function absenceText(machine) {
  const repair = machine.repair_at ? `; new copies are made from ${formatTime(machine.repair_at)} on if it stays away` : '';
  return `${machineName(machine.peer_id, machine.label)} is away since ${formatTime(machine.last_seen)}${repair}.`;
}

function onSnapshot(snapshot) {
  const { status } = snapshot;
  const { level, summary, notes } = status.safety;
  update(byId('name'), [`${status.network} · ${machineName(status.peer_id, status.label)}`]);
  const absences = status.machines.filter(({ state }) => state === 'away').slice(0, MAX_ABSENCES).map(absenceText);
  const alerts = (status.alerts ?? []).map(({ message }) => message);
  const isWell = level === 'safe' || level === 'empty';
  const explanation = isWell ? alerts : [...notes, ...absences];
  const causes = [status.alone, status.wrong_clock].filter(Boolean).map((text) => `${text[0].toUpperCase()}${text.slice(1)}.`);
  const sentences = [...explanation, ...causes];
  const remedies = isWell && byId('network').hidden ? [] : snapshot.remedies;
  // A phone sees the details only under Machines.
  if (session.login && byId('network').hidden) {
    showVerdict(level, summary, isWell ? [] : [ASK_OWNER], remedies.filter(({ way }) => way === 'button'));
  } else {
    showVerdict(level, summary, sentences, remedies);
  }
  document.body.dataset.network = status.private ? 'private' : 'open';
  showNetwork(snapshot);
  showRole(status.role);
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
  showVerdict(level, LEVELS[level], level === 'warning' || level === 'critical' ? [ASK_OWNER] : []);
}

function connect() {
  events = new EventSource('/api/v1/live');
  events.addEventListener('glance', (event) => onSnapshot(JSON.parse(event.data)));
  events.addEventListener('level', (event) => onLevel(JSON.parse(event.data)));
  events.addEventListener('update', scheduleLoad);
  events.addEventListener('open', load);
  // A changed setting restarts the node.
  events.addEventListener('open', () => showMachine(!byId('machine').hidden).catch(() => {}));
  events.addEventListener('error', () => {
    showVerdict('warning', 'This machine does not answer; trying again …');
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
