// Components shared by the two first-run setup screens.
import { errorText, h } from './node.js';
import { note } from './parts.js';

/** @import { Child } from './parts.js' */

const POLL_MS = 400;
const START_SECONDS = 120;

export const pause = () => new Promise((resolve) => { setTimeout(resolve, POLL_MS); });

/**
 * @param {string} title
 * @param {...(Child | Child[])} content
 * @returns {HTMLElement}
 */
export const question = (title, ...content) => h('fieldset', {}, h('legend', {}, title), ...content);

/**
 * @param {HTMLInputElement} box
 * @param {string} text
 * @param {string} explanation
 * @returns {HTMLElement}
 */
export function answer(box, text, explanation) {
  return h('label', { class: 'choice' }, box, h('div', {}, text, note(explanation)));
}

/**
 * @param {Record<string, unknown>} attributes
 * @returns {HTMLInputElement}
 */
export function textField(attributes) {
  return h('input', { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', ...attributes });
}

/**
 * Returns the text of a field, or undefined if it was left empty.
 * @param {HTMLInputElement} field
 */
export const optional = (field) => field.value.trim() || undefined;

/**
 * Returns a form whose button runs `action`. If the action fails, the form shows the error and keeps its input.
 * @param {string} title
 * @param {Child[]} content
 * @param {string} verb
 * @param {() => Promise<unknown>} action
 * @returns {HTMLElement}
 */
export function screenOf(title, content, verb, action) {
  const submit = h('button', { class: 'primary' }, verb);
  const outcome = h('div', { role: 'status' });
  /** @param {Event} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    outcome.replaceChildren(note('One moment …'));
    try {
      await action();
      outcome.replaceChildren();
    } catch (error) {
      outcome.replaceChildren(errorText(error));
    }
    submit.disabled = false;
  };
  return h('form', { class: 'first-run', onsubmit },
    h('h2', {}, title), content, outcome, h('div', { class: 'actions' }, submit));
}

/**
 * Waits for the daemon, which is starting.
 * @param {() => Promise<boolean>} isReady
 */
export async function untilStarted(isReady) {
  const deadline = performance.now() + 1000 * START_SECONDS;
  while (!await isReady().catch(() => false)) {
    if (performance.now() > deadline) throw new Error('p2p-node did not start. Open it again to see why.');
    await pause();
  }
}
