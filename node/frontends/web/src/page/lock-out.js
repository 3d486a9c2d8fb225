// Both ends of a lock-out: its result on the machine that did it, and the way back in for the machine that it hit.
import { byId, h, logout, post, warningsText } from './node.js';
import { note, showDialog, withCode } from './parts.js';
import { session } from './permissions.js';
import { screenOf, textField } from './questions.js';

/**
 * Runs a request that logs every browser out, and shows its result.
 * @param {string} title
 * @param {() => Promise<{ warnings?: string[] }[]>} send
 * @param {string} [advice]
 */
export async function lockOut(title, send, advice = 'This browser is logged out now. Open p2p-node again to log in.') {
  logout.isExpected = true;
  const lines = await send().catch((error) => {
    logout.isExpected = false;
    throw error;
  });
  const dialog = showDialog(title,
    h('p', { class: 'warning' }, withCode(warningsText(lines))),
    h('p', {}, advice));
  dialog.addEventListener('close', () => location.reload());
}

/**
 * The machine replaces its token as soon as the others tell it of the lock-out, unless it has done so already.
 * @param {string} code
 */
function rejoin(code) {
  const send = async () => {
    const [{ has_old_setting: hasOldSetting }] = await post('network/rejoin', { code });
    return [{ warnings: hasOldSetting ? ['If the old code is in this machine\'s settings, remove it there.'] : [] }];
  };
  const advice = 'It restarts, and then looks for the others. If this browser gets logged out, open p2p-node again.';
  return lockOut('This machine has the new code', send, advice);
}

function rejoinForm() {
  const code = textField({ name: 'code', required: true });
  const title = 'This machine needs the network\'s new code';
  const lead = h('p', {}, 'The other machines refuse it, because it was locked out or its code is outdated. ',
    'Its files stay. On another machine, choose Machines, Add another machine, and copy the code.');
  const field = h('label', { class: 'labelled' }, 'New code', code);
  const form = session.local
    ? screenOf(title, [lead, field], 'Join again', () => rejoin(code.value))
    : h('div', {}, h('h2', {}, title), lead, note('Then enter it in a browser on this machine itself.'));
  form.id = 'rejoin';
  form.className = '';
  return form;
}

/** @param {boolean} isNeeded */
export function showRejoin(isNeeded) {
  if (!isNeeded) byId('rejoin')?.remove();
  else if (!byId('rejoin')) byId('findings')?.after(rejoinForm());
}
