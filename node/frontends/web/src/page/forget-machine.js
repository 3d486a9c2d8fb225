// The dialog for forgetting a dead machine, which does not change the network key.
import { actionButton, notify, openDialog } from './dialog.js';
import { h, machineName, post } from './node.js';

/** @import { Machine } from './reports.js' */

/** @param {Machine} machine */
function forget({ peer_id: id, label }) {
  const name = machineName(id, label);
  const input = h('input', { required: true, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  const content = [
    h('p', {}, `Other machines stop waiting for ${name} and replace its copies. If it reconnects, it rejoins.`),
    h('p', {}, 'It keeps its key. If it was stolen, choose Lock out instead.'),
    h('label', { class: 'labelled' }, 'Recovery code', input),
  ];
  openDialog(`Forget ${name}?`, content, 'Forget', async () => {
    notify(`${name} was forgotten.`, await post('network/forget', { recovery: input.value.trim(), machines: [id] }));
  });
}

/** @param {Machine} machine */
export function forgetButton(machine) {
  return machine.connected ? null : actionButton('Forget', () => forget(machine), { class: 'quiet' });
}
