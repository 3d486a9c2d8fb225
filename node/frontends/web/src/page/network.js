// The table of machines, adding and excluding machines, and the technical details.
import { showArchives } from './archives.js';
import { actionButton, openDialog } from './dialog.js';
import { whatIfButton } from './drill.js';
import { forgetButton } from './forget-machine.js';
import { copyField } from './links.js';
import { lockOut } from './lock-out.js';
import { byId, formatDuration, formatSize, formatTime, get, h, machineName, plural, post, tableRow, update } from './node.js';
import { redraw } from './parts.js';
import { session } from './permissions.js';
import { showSites } from './sites.js';

/** Number of samples in the traffic chart, one per second. */
const SAMPLES = 120;
const STATE_STYLES = { online: 'good', excluded: 'muted', not_storing: 'muted', away: 'muted' };

const rates = [];
let latest;

const setRows = (id, rows) => redraw(byId(id).tBodies[0], rows);

/** Shows a snapshot from the daemon. */
export function showNetwork(snapshot) {
  const { status } = snapshot;
  if (latest) {
    const seconds = Math.max(0.5, status.uptime - latest.status.uptime);
    rates.push(['sent_bytes', 'received_bytes'].map((key) => Math.max(0, status.transfers[key] - latest.status.transfers[key]) / seconds));
    rates.splice(0, rates.length - SAMPLES);
  }
  latest = snapshot;
  setRows('machines', status.machines.map((machine) => machineRow(machine, status.private && !snapshot.needs_join_code)));
  showSites(status);
  showArchives(status);
  showDetails();
}

/** Only a machine that keeps copies has a capacity. */
function spaceCell({ capacity, free_bytes: free, disk }) {
  if (!capacity) return disk ? `${formatSize(disk.free_bytes)} free on its disk` : '–';
  const bar = h('progress', { value: (1 - free / capacity).toFixed(2), 'aria-hidden': 'true' });
  return [bar, `${formatSize(free)} free of ${formatSize(capacity)} for copies`];
}

function stateName({ state, role, disk, incompatible }) {
  if (incompatible) return 'other version';
  if (state === 'unreliable' && disk?.state === 'failing') return 'disk failing';
  if (state === 'full' && disk?.state === 'read-only') return 'read-only';
  if (state === 'not_storing' && role === 'light') return 'light';
  // "Full" is also a role.
  if (state === 'full') return 'no space';
  if (state === 'away') return 'offline';
  if (state === 'excluded') return 'locked out';
  return state.replace('_', ' ');
}

function machineRow(machine, isMember) {
  const { peer_id: id, state } = machine;
  const folders = machine.folders.map(({ name, summary, last_save: saved }) => (
    h('div', { class: 'muted folder-state', title: `${summary} (last saved ${saved ? formatTime(saved) : 'never'})` }, `${name}: ${summary}`)));
  const notes = [machine.version ? h('div', { class: 'muted' }, machine.version) : null, ...folders];
  const canExclude = session.owner && isMember && !machine.this && state !== 'excluded';
  return tableRow(
    [h('strong', { title: id }, machineName(id, machine.label)), machine.this ? h('span', { class: 'muted' }, ' this machine') : null, ...notes],
    h('span', { class: `badge ${STATE_STYLES[state] ?? 'warning'}` }, stateName(machine)),
    spaceCell(machine),
    machine.connected ? 'now' : formatTime(machine.last_seen),
    h('div', { class: 'record-actions' },
      canExclude ? forgetButton(machine) : null,
      canExclude ? actionButton('Lock out', () => exclude(machine), { class: 'quiet' }) : null, whatIfButton(machine)));
}

function exclude({ peer_id: id, label }) {
  const name = machineName(id, label);
  const input = h('input', { required: true, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  const content = [
    h('p', {}, `Every machine except ${name} gets a new network key. This cannot be undone.`),
    h('p', {}, 'Each also gets new passwords for the drive and restic, and all browsers are logged out, including this one. ',
      'Open p2p-node again to log in. Phones stay logged in.'),
    h('label', { class: 'labelled' }, 'Recovery code', input),
  ];
  openDialog(`Lock out ${name}?`, content, 'Lock out', () => (
    lockOut(`${name} is locked out`, () => post('network/rotate', { recovery: input.value.trim(), without: [id] }))));
}

async function joinInstructions() {
  const [network] = await get('network/show');
  const lead = network.private ? 'Or run there:' : 'Install p2p-node on the other machine and run:';
  const command = (option) => [h('p', {}, lead), h('code', {}, `p2p-node daemon ${option}`)];
  const quoted = /^\w[\w.-]*$/.test(network.name) ? ` ${network.name}` : `='${network.name.replaceAll("'", "'\\''")}'`;
  if (!network.private) return [h('div', {}, command(`--network${quoted}`), h('p', { class: 'muted' }, 'This network is open: any machine that can reach it can join.'))];
  const [{ code }] = await get('network/code');
  const paste = h('p', {}, 'On the other machine, open p2p-node, choose “Join with a code”, and paste this:');
  return [h('div', {}, paste, copyField(code, 'Code'), command(`--join ${code}`),
    h('p', { class: 'muted' }, 'The code gives access to all files. Treat it like a password.')),
    h('img', { src: 'join.svg', alt: 'The join code as a QR code' })];
}

for (const button of document.querySelectorAll('.add-machine')) {
  button.hidden = !session.owner;
  button.addEventListener('click', async () => {
    const panel = button.nextElementSibling;
    const open = !panel.hasChildNodes();
    button.ariaExpanded = String(open);
    panel.replaceChildren(...(open ? await joinInstructions().catch((error) => [error.message]) : []));
  });
}

function showDetails() {
  if (!latest || !byId('details').open) return;
  const { status, peers, ring } = latest;
  const { replication, transfers } = status;
  const [sent, received] = rates.at(-1) ?? [0, 0];
  const copies = Object.entries(replication.copies).reverse().map(([count, chunks]) => `${plural(chunks, 'chunk')} on ${plural(Number(count), 'machine')}`);
  if (replication.missing) copies.push(`${replication.missing} to fetch, at least ${formatDuration(replication.eta_seconds ?? 0)}`);
  update(byId('cards'), [
    card('Stored here', formatSize(status.disk_bytes), `of ${formatSize(status.capacity)}, in ${plural(status.chunks, 'chunk')}`),
    card('Copies wanted', String(replication.factor), copies.length ? `Estimate: ${copies.join(', ')}` : ''),
    card('Transfers', `${formatSize(sent)}/s ↑ ${formatSize(received)}/s ↓`, `${formatSize(transfers.sent_bytes)} sent, ${formatSize(transfers.received_bytes)} received`, trafficChart()),
  ]);
  const labels = new Map(status.machines.map((machine) => [machine.peer_id, machine.label]));
  drawKeyspace(ring, status.peer_id, labels);
  const shares = new Map(ring.map(({ peer_id: id, share }) => [id, `${Math.round(100 * share)} %`]));
  setRows('peers', peers.map((peer) => tableRow(machineName(peer.peer_id, peer.label), peer.latency === null ? '–' : `${(peer.latency * 1000).toFixed(1)} ms`,
    peer.path, peer.source, shares.get(peer.peer_id) ?? 'none', peer.agent ?? '–')));
  setRows('work', status.work.map((task) => tableRow(task.title ?? task.name, task.state, task.total ? `${task.done} of ${task.total}` : String(task.done || ''))));
}
byId('details').addEventListener('toggle', showDetails);

function card(title, value, note, chart) {
  return h('div', { class: 'card' }, h('h3', {}, title), h('strong', {}, value), h('span', { class: 'muted' }, note), chart);
}

function trafficChart() {
  const peak = Math.max(1024, ...rates.flat());
  const line = (direction) => rates.map((rate, index) => `${index ? 'L' : 'M'}${SAMPLES - rates.length + index} ${40 - (38 * rate[direction]) / peak}`).join('');
  return h('svg', { viewBox: `0 0 ${SAMPLES} 40`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    h('path', { class: 'sent', d: line(0) }), h('path', { class: 'received', d: line(1) }));
}

function drawKeyspace(ring, localId, labels) {
  const peers = ring.map(({ peer_id: id, at, share }) => {
    const angle = 2 * Math.PI * at;
    return { id, x: Math.sin(angle), y: -Math.cos(angle), radius: 3 + 9 * Math.sqrt(share), name: machineName(id, labels.get(id)) };
  });
  const circles = peers.map(({ id, x, y, radius: r }) => h('circle', { class: id === localId ? 'peer local' : 'peer', cx: 80 * x, cy: 80 * y, r }));
  update(byId('ring').querySelector('svg'), [h('circle', { class: 'track', r: 80 }), ...circles, ...captions(peers)]);
}

/** Places each name beside its circle, moving it down where names would overlap. */
function captions(peers) {
  return [peers.filter(({ x }) => x >= 0), peers.filter(({ x }) => x < 0)].flatMap((side) => {
    let nextFree = -110;
    return side.sort((a, b) => a.y - b.y).map(({ x, y, radius, name }) => {
      const distance = 80 + radius + 6;
      const baseline = Math.max(nextFree, distance * y + 3 + 3 * y);
      nextFree = baseline + Math.min(12, 220 / side.length);
      return h('text', { x: distance * x, y: baseline, 'text-anchor': x < 0 ? 'end' : 'start' }, name);
    });
  });
}
