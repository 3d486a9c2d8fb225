// The restore test, and the forecast of what would be lost if a machine failed.
import { actionButton } from './dialog.js';
import { formatSize, formatTime, h, plural, post } from './node.js';
import { awaited, longList, note, peerNames, redraw, showDialog } from './parts.js';
import { readOnly } from './permissions.js';

/** @import { Drill, Machine, Status } from './reports.js' */

const result = h('div', { role: 'status' });
const runButton = actionButton('Run a restore test', runDrill, { hidden: true });
let isRunning = false;

export const drillSection = h('div', { id: 'drill', class: 'topic' }, h('h3', {}, 'Restore test'), runButton,
  h('div', {}, result, note('Once a week, this machine test-restores random files using only the other machines.')));

/** @param {string[]} names */
const nameList = (names) => longList(names, (name) => h('li', {}, name), { shown: 20 }, 'name-list');

/** @param {Machine} machine */
const storesCopies = ({ state }) => state !== 'excluded' && state !== 'not_storing';

/** @param {Drill} [drill] */
function drillReport(drill) {
  if (!drill) return [h('p', {}, 'No restore test has run yet.')];
  const time = formatTime(drill.time);
  if (drill.failed.length) {
    return [h('p', { class: 'bad' }, `Failed ${time}. These files could not be restored:`), nameList(drill.failed)];
  }
  if (!drill.files) return [h('p', {}, `Ran ${time}, but found no files to test.`)];
  const amount = `${plural(drill.files, 'file')} (${formatSize(drill.bytes)})`;
  return [h('p', { class: 'good' }, `Passed ${time}: ${amount} restored without this machine.`)];
}

async function runDrill() {
  isRunning = true;
  redraw(result, [h('p', {}, 'Test-restoring files from the other machines …')]);
  // The result arrives with the next status update.
  await post('drill').finally(() => { isRunning = false; });
}

/** @param {Status} status */
export function showDrill({ drill, machines }) {
  const hasSource = machines.some((machine) => !machine.this && machine.connected && storesCopies(machine));
  runButton.hidden = !hasSource || Boolean(readOnly);
  if (!isRunning) redraw(result, drillReport(drill));
}

/** @param {Machine} machine */
async function forecast(machine) {
  const [{ safety, lost_paths: paths }] = await post('what-if', { machines: [machine.peer_id] });
  if (!safety) return [];
  return [
    h('p', { class: safety.level === 'safe' ? 'good' : 'bad' }, h('strong', {}, `${safety.summary}.`)),
    paths.length ? h('div', {}, 'These files would become unreadable:', nameList(paths)) : null,
    ...safety.notes.map((/** @type {string} */ text) => h('p', {}, text)),
  ];
}

/**
 * @param {Machine} machine
 * @returns {HTMLElement | null}
 */
export function whatIfButton(machine) {
  const name = peerNames([machine]);
  const ask = () => showDialog(`What if ${name} died?`,
    h('div', { role: 'status' }, awaited(forecast(machine), 'Asking the other machines what they have …')));
  const attributes = { 'aria-label': `What if it died? ${name}` };
  return machine.state === 'excluded' ? null : actionButton('What if it died?', ask, attributes);
}
