// Two checks of the copies: the drill, and what would be lost if a machine died.
import { actionButton } from './dialog.js';
import { formatDuration, formatSize, formatTime, h, plural, post } from './node.js';
import { awaited, longList, note, peerNames, redraw, showDialog } from './parts.js';

/** @import { Drill, Machine, Status } from './reports.js' */

const result = h('div', { role: 'status' });
const runButton = actionButton('Run a drill', runDrill, { hidden: true });
let isRunning = false;

export const drillSection = h('div', { id: 'drill', class: 'topic' }, h('h3', {}, 'Drill'), runButton,
  h('div', {}, result, note('Once a week, this machine rebuilds random files from the other machines alone.')));

/** @param {string[]} names */
const nameList = (names) => longList(names, (name) => h('li', {}, name), { shown: 20 }, 'name-list');

/** @param {Machine} machine */
const storesCopies = ({ state }) => state !== 'excluded' && state !== 'not_storing';

/** @param {Drill} [drill] */
function drillReport(drill) {
  if (!drill) return [h('p', {}, 'No drill has run yet.')];
  const time = formatTime(drill.time);
  if (drill.failed.length) {
    return [h('p', { class: 'bad' }, `Failed ${time}. These could not be rebuilt:`), nameList(drill.failed)];
  }
  if (!drill.files) return [h('p', {}, `Ran ${time}, and found no files to rebuild.`)];
  const amount = `${plural(drill.files, 'file')} (${formatSize(drill.bytes)})`;
  return [h('p', { class: 'good' }, `Passed ${time}: ${amount} rebuilt without this machine.`)];
}

async function runDrill() {
  isRunning = true;
  redraw(result, [h('p', {}, 'Rebuilding files from the other machines …')]);
  // The next snapshot has the result.
  await post('drill').finally(() => { isRunning = false; });
}

/** @param {Status} status */
export function showDrill({ drill, machines }) {
  runButton.hidden = !machines.some((machine) => !machine.this && machine.connected && storesCopies(machine));
  if (!isRunning) redraw(result, drillReport(drill));
}

/** @param {Machine} machine */
async function forecast(machine) {
  const [report] = await post('what-if', { machines: [machine.peer_id] });
  const { lost, lost_history: lostHistory, remaining, away } = report;
  const isSafe = !report.lost_bytes && !lost.length && !lostHistory.length;
  const amount = report.lost_files
    ? `${plural(report.lost_files, 'file')} (${formatSize(report.lost_bytes)})`
    : 'Some data';
  const time = formatDuration(Math.max(1, report.seconds));
  const repair = report.copied_bytes ? `, and would copy ${formatSize(report.copied_bytes)} in ${time} or more` : '';
  return [
    h('p', { class: isSafe ? 'good' : 'bad' }, h('strong', {}, `${isSafe ? 'Nothing' : amount} would be lost.`)),
    lost.length ? h('div', {}, 'These would be incomplete:', nameList(lost)) : null,
    report.lost_files ? h('div', {}, 'These could no longer be read:', nameList(report.lost_paths)) : null,
    lostHistory.length ? h('div', {}, 'These would lose earlier versions:', nameList(lostHistory)) : null,
    h('p', {}, `${remaining ? plural(remaining, 'machine') : 'No machine'} with copies would be left${repair}.`),
    away.length ? h('p', { class: 'warning' }, `${peerNames(away)} did not answer, and counted as lost too.`) : null,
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
