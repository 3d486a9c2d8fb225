// The state of each folder that this machine syncs, in one sentence, with a button if that is a question.
import { actionButton, notify } from './dialog.js';
import { byId, formatTime, h, post, update } from './node.js';

function folderRow({ name, path, state, since, summary, confirm, skipped, unwatched, conflicts, pending }) {
  const isCalm = state === 'in_step' || state === 'saving';
  const notes = [path, pending && `${pending} pending`, conflicts && `conflict copies: ${conflicts}`, unwatched && `changes are found by scanning, because ${unwatched}`, ...skipped.slice(0, 3).map((file) => `${file.path}: ${file.reason}`)];
  const sentence = isCalm ? `${summary} since ${formatTime(since)}${skipped.length ? ', except for what is named below' : ''}` : summary;
  const answer = async () => notify(`${name} is saved.`, await post('sync-confirm', { name, state }));
  return h('li', { class: isCalm || state === 'paused' ? '' : 'question' },
    h('div', {}, h('strong', {}, name), `: ${sentence}`, notes.filter(Boolean).map((note) => h('div', { class: 'muted' }, note))),
    confirm ? actionButton(confirm, answer) : null);
}

export function showSynced({ status: { folders = [] } }) {
  byId('synced').hidden = !folders.length;
  update(byId('synced'), folders.map(folderRow));
}
