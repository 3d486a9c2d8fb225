// The modal dialog, and the notice at the bottom that says what was done and offers to undo it.
import { byId, errorText, h, warningsText } from './node.js';

/** Opens a dialog whose button runs `action`. If that fails, the dialog shows why and stays open. */
export function openDialog(title, content, verb, action) {
  // The second half of the double click that opened the dialog must not confirm it.
  const onclick = (event) => event.detail > 1 && event.preventDefault();
  const [submit, failure] = [h('button', { class: 'primary', onclick }, verb), h('div')];
  const onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    try {
      await action();
      dialog.close();
    } catch (error) {
      if (dialog.open) failure.replaceChildren(errorText(error));
      else notifyError(error);
      submit.disabled = false;
    }
  };
  const onclose = () => {
    dialog.remove();
    // A new version may have replaced the control that had the focus.
    if (document.activeElement === document.body) document.querySelector('.preview')?.focus({ preventScroll: true });
  };
  const cancel = h('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const dialog = h('dialog', { 'aria-label': title, onclose },
    h('form', { onsubmit }, h('h2', {}, title), content, failure, h('div', { class: 'actions' }, cancel, submit)));
  document.body.append(dialog);
  dialog.showModal();
}

/** Asks for a file name, and passes it to `action`. */
export function askName(title, verb, value, action) {
  const input = h('input', { value, required: true, 'aria-label': 'Name', autocomplete: 'off', autocapitalize: 'off' });
  openDialog(title, input, verb, async () => {
    const name = input.value.trim().normalize();
    if (['', '.', '..'].includes(name) || name.includes('/')) throw new Error('A name cannot be empty, "." or "..", or contain a slash.');
    if (name === value.normalize()) return;
    await action(name);
  });
  const dot = value.lastIndexOf('.');
  input.setSelectionRange(0, dot > 0 ? dot : value.length);
}

/** Returns a button that runs `action`, one run at a time, and reports its failure. */
export function actionButton(text, action, attributes = {}) {
  const onclick = async (event) => {
    // A disabled button would lose the focus. The second half of a double click may land on the next row's button.
    if (button.ariaDisabled || event.detail > 1) return;
    button.ariaDisabled = 'true';
    try {
      await action();
    } catch (error) {
      notifyError(error);
    }
    button.ariaDisabled = null;
  };
  const button = h('button', { type: 'button', onclick, ...attributes }, text);
  return button;
}

function showNotice(...content) {
  byId('notice').replaceChildren(...content, h('button', { class: 'quiet', 'aria-label': 'Dismiss', onclick: () => byId('notice').replaceChildren() }, '✕'));
}

export const notifyError = (error) => showNotice(errorText(error));

/** Says what was done, with the warnings in the command's `lines`. It stays until it is dismissed or replaced. */
export function notify(text, lines, undo) {
  const buttons = undo ? [actionButton('Undo', undo)] : [];
  showNotice(h('p', {}, text, ' ', h('span', { class: 'warning' }, warningsText(lines))), ...buttons);
  buttons[0]?.focus();
}

addEventListener('hashchange', () => document.querySelector('dialog:not(.viewer)')?.close());
