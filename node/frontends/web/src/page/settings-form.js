// The form of this machine's settings, which the daemon generates from its table of settings.
import { notify, openDialog } from './dialog.js';
import { errorText, get, h, post } from './node.js';
import { capitalized, note, withCode } from './parts.js';
import { session } from './permissions.js';
import { textField, untilStarted } from './questions.js';

/**
 * @typedef {object} Field
 * @property {string} key
 * @property {string | null} group The heading under which it is folded.
 * @property {string} title
 * @property {string} help
 * @property {string | null} value
 * @property {boolean} is_given
 * @property {string[]} choices
 * @property {string | null} refusal
 */

/** @typedef {{ input: HTMLInputElement, shown: string, problem: HTMLElement, element: HTMLElement }} Control */

export const RESTART = 'p2p-node will restart on this machine, which interrupts its uploads and mounts.';
/** @type {Record<string, string>} */
const CHOICE_NAMES = { '': 'Automatic', true: 'On', false: 'Off' };

/** @type {Map<string, Control>} */
let controls = new Map();
const everyday = h('div', { class: 'fields' });
const rare = h('div');
const outcome = h('div', { role: 'status' });
const submit = h('button', { class: 'primary' }, 'Save');
const onsubmit = (/** @type {Event} */ event) => {
  event.preventDefault();
  confirmAndSave().catch((error) => outcome.replaceChildren(errorText(error)));
};

export const formSection = h('form', { id: 'settings', class: 'topic', hidden: !session.owner, onsubmit },
  h('h3', {}, 'Settings'),
  h('div', {}, everyday, h('details', {}, h('summary', {}, 'More settings'), rare),
    h('div', { class: 'actions' }, submit, note(RESTART)), outcome));

/** @returns {Promise<Field[]>} */
export const loadFields = () => get('settings-form');

/**
 * Saves settings, and returns once the daemon runs with them.
 * @param {Record<string, string>} changes
 */
export async function saveSettings(changes) {
  await post('settings-form', changes);
  await untilStarted(() => loadFields().then(() => true));
}

/** @param {Field} field */
function inputOf({ key, value, is_given: isGiven, choices }) {
  if (!choices.length) {
    // A default is only a placeholder, so that an empty field always means the default.
    const fallback = value === '0' && key.endsWith('load-rate') ? 'No limit' : capitalized(value ?? 'automatic');
    const isText = ['label', 'site'].includes(key);
    return textField({ value: isGiven ? value : '', placeholder: isText ? value : !isGiven && fallback });
  }
  const option = (/** @type {string} */ choice) => (
    h('option', { value: choice, selected: choice === (value ?? '') }, CHOICE_NAMES[choice] ?? capitalized(choice)));
  return h('select', {}, [...new Set(value === null ? ['', ...choices] : choices)].map(option));
}

/**
 * @param {Field} field
 * @returns {Control}
 */
function controlOf(field) {
  const { key, title, help, refusal } = field;
  const input = inputOf(field);
  const problem = h('div', { class: 'bad', role: 'alert' });
  const remarks = h('div', { id: `about-${key}` },
    problem, note(withCode(help)), refusal && note(`${capitalized(refusal)}.`));
  input.name = key;
  input.disabled = Boolean(refusal);
  input.setAttribute('aria-describedby', remarks.id);
  const element = h('div', {}, h('label', { class: 'labelled' }, title, input), remarks);
  return { input, shown: input.value, problem, element };
}

const changes = () => Object.fromEntries([...controls]
  .filter(([, { input, shown }]) => input.value.trim() !== shown).map(([key, { input }]) => [key, input.value]));

/** @param {Field[]} fields */
function draw(fields) {
  controls = new Map(fields.map((field) => [field.key, controlOf(field)]));
  const elements = (/** @type {string | null} */ heading) => (
    fields.filter(({ group }) => group === heading).flatMap(({ key }) => controls.get(key)?.element ?? []));
  everyday.replaceChildren(...elements(null));
  const headings = new Set(fields.flatMap(({ group }) => group ?? []));
  rare.replaceChildren(...[...headings].flatMap((heading) => (
    [h('h4', {}, heading), h('div', { class: 'fields' }, elements(heading))])));
}

/** Shows the settings in effect, unless the user has begun to change some. */
export async function reloadForm() {
  const fields = await loadFields();
  if (!Object.keys(changes()).length) draw(fields);
}

/** @param {Record<string, string>} problems */
function showProblems(problems) {
  for (const [key, { input, problem }] of controls) {
    problem.textContent = capitalized(problems[key] ?? '');
    input.ariaInvalid = problems[key] ? 'true' : null;
  }
  const first = formSection.querySelector('[aria-invalid]');
  first?.closest('details')?.toggleAttribute('open', true);
  first?.focus();
}

/** @param {Record<string, string>} asked */
async function save(asked) {
  submit.disabled = true;
  outcome.replaceChildren(note('Saving …'));
  try {
    await saveSettings(asked);
    draw(await loadFields());
    outcome.replaceChildren();
    notify('The settings are saved and in effect.', []);
  } catch (error) {
    outcome.replaceChildren(errorText(error));
    showProblems(/** @type {{ fields?: Record<string, string> }} */ (error).fields ?? {});
  }
  submit.disabled = false;
}

async function confirmAndSave() {
  const asked = changes();
  showProblems({});
  const label = controls.get('label');
  const oldName = (label?.shown || label?.input.placeholder)?.toLowerCase();
  const effects = [
    'label' in asked && location.hostname.split('.')[0] === oldName
      && 'This page\'s address has the old name, and may stop working. Then open it under the new name.',
    /^\s*0+(\.0*)?\s*[a-z%]*\s*$/i.test(asked.capacity) && 'With no space for copies, this machine becomes light.',
    asked.role && (await post('role', { role: asked.role }))[0].effect,
    asked.archive === 'false' && 'The versions that only this archive keeps are deleted.',
    'trash-period' in asked && 'This machine deletes whatever has been in the trash for longer than the new period.',
  ].filter(Boolean);
  if (!Object.keys(asked).length) outcome.replaceChildren(note('Nothing was changed.'));
  else if (!effects.length) await save(asked);
  else openDialog('Save the settings?', effects.map((text) => h('p', {}, text)), 'Save', async () => { save(asked); });
}
