// Asks a new machine which folders to sync: those of the network, and those in the home folder.
import { formatSize, get, h } from './node.js';
import { note } from './parts.js';
import { answer, question, textField } from './questions.js';
import { childPath, startSync } from './sync-start.js';

/**
 * @param {Record<string, number>} stored The network's folders, with their bytes.
 * @returns {Promise<{ element: HTMLElement, start: () => Promise<void> }>}
 */
export async function folderQuestion(stored) {
  /** @type {{ path: string, folders: string[] }[]} */
  const [home] = await get('local-folders').catch(() => []);
  /** @param {string} name */
  const explain = (name) => {
    const path = childPath(home.path, name);
    if (!Object.hasOwn(stored, name)) return `${path} goes to your other machines.`;
    const size = `${formatSize(stored[name])} from your other machines`;
    if (!home.folders.includes(name)) return `${size} arrive in ${path}.`;
    return `${size} are merged with ${path}. Nothing is deleted, and all your machines get its files.`;
  };
  // Such a name would lead out of the home folder, or to the settings of programs.
  const plainNames = Object.keys(stored).filter((name) => !/^\.|[/\\]/.test(name));
  const names = home ? [...new Set([...plainNames, ...home.folders])] : [];
  const boxes = names.map((value) => h('input', { type: 'checkbox', name: 'folder', value }));
  const other = textField({ name: 'path', placeholder: '~/Work/Notes' });
  const element = question('Which folders should be the same on your machines?',
    h('div', { class: 'choices flush' }, boxes.map((box) => answer(box, box.value, explain(box.value)))),
    h('label', { class: 'labelled' }, 'Another folder', other),
    note('You can add more later, under This machine.'));
  const start = async () => {
    for (const box of boxes.filter(({ checked, disabled }) => checked && !disabled)) {
      const name = box.value;
      const isMergeAgreed = Object.hasOwn(stored, name) && home.folders.includes(name);
      await startSync({ path: childPath(home.path, name), name, two_way: true, yes: isMergeAgreed });
      // If a later one is refused, taking this tick away would stop nothing.
      box.disabled = true;
    }
    if (other.value.trim()) await startSync({ path: other.value, two_way: true });
  };
  return { element, start };
}
