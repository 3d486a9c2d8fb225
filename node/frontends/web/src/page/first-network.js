// The first setup screen, which asks whether to create a network or join one with a code. No daemon is running yet.
import { byId, get, h, post } from './node.js';
import { note } from './parts.js';
import { answer, question, screenOf, textField, untilStarted } from './questions.js';

/** @returns {Promise<{ can_start_at_login: boolean, failure: string | null }>} */
const loadQuestion = async () => (await get('first-network'))[0];
const { can_start_at_login: canStart } = await loadQuestion();

const code = textField({ name: 'code' });
const codeField = h('div', { hidden: true }, h('label', { class: 'labelled' }, 'Code', code),
  note('The other machine shows it under Machines, Add another machine.'));
const onchange = () => {
  codeField.hidden = !join.checked;
  code.required = join.checked;
};
// Neither option is preselected, because a wrong choice creates two networks that cannot easily be merged.
const found = h('input', { type: 'radio', name: 'network', value: 'new', required: true, onchange });
const join = h('input', { type: 'radio', name: 'network', value: 'join', onchange });
const atLogin = h('input', { type: 'checkbox', name: 'login', checked: canStart, disabled: !canStart });

const content = [
  h('p', {}, 'Your machines form a private network, which keeps the same files on all of them, with their history.'),
  question('Is this your first machine?',
    answer(found, 'Start a new network', 'None of my machines has p2p-node yet.'),
    answer(join, 'Join with a code', 'Another of my machines has it already.'), codeField),
  answer(atLogin, 'Start at login', canStart
    ? 'Files are synced only while p2p-node runs.'
    : 'This cannot be set up from here. Open p2p-node after each login: files are synced only while it runs.'),
];

const isRunning = async () => (await fetch('api/v1/session')).ok;

async function choose() {
  const network = join.checked ? 'join' : 'new';
  await post('first-network', { network, code: code.value, start_at_login: atLogin.checked });
  sessionStorage.setItem('network', network);
  let failure = '';
  await untilStarted(async () => {
    if (await isRunning()) return true;
    failure = (await loadQuestion()).failure ?? '';
    return Boolean(failure);
  });
  if (failure) throw new Error(`${failure}. Then open p2p-node again.`);
}

byId('main')?.append(screenOf('Welcome', content, 'Continue', async () => {
  // The question may already have been answered in another tab or on the command line.
  if (!await isRunning()) await choose();
  location.reload();
}));
