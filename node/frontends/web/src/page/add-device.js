// The dialogs that set up a phone or a guest's laptop for the Nextcloud apps: choosing its folders, then showing its
// login code and the setup steps.
import { openDialog } from './dialog.js';
import { copyField } from './links.js';
import { choice, offeredFolders, rightsChoices, rightsText } from './login-form.js';
import { h, post } from './node.js';
import { note, showDialog } from './parts.js';

/**
 * @typedef {import('./permissions.js').Login
 *   & { password: string, server: string, qr: string, fingerprint?: string, warnings?: string[] }} DevicePassword
 */

const WEEK_SECONDS = 7 * 86400;
const GIB = 2 ** 30;

/** @param {DevicePassword} made */
function certificateStep({ fingerprint }) {
  if (!fingerprint) return null;
  return h('li', {}, 'The app shows a certificate warning. Accept it if the SHA-256 is ', h('code', {}, fingerprint));
}

/**
 * @param {DevicePassword} made
 * @param {string} folder
 */
const phoneSteps = (made, folder) => [
  h('li', {}, 'Install the Nextcloud app, choose Log in, and scan this code in it.',
    made.fingerprint ? ' On an iPhone, first type the address below, accept the certificate, and go back.' : null,
    h('img', { class: 'login-code', src: made.qr, alt: 'The address and the password as a QR code' })),
  certificateStep(made),
  made.read_only ? null : h('li', {}, 'In the app\'s settings, choose ', h('strong', {}, folder),
    ' as the remote folder for Auto upload, and turn Auto upload on. Set it to keep the original files.'),
];

/** @param {DevicePassword} made */
const laptopSteps = (made) => [
  h('li', {}, 'Install the Nextcloud desktop client, choose Log in, and enter the address below.'),
  certificateStep(made),
  h('li', {}, 'A browser opens. Enter the password there.'),
  h('li', {}, 'Choose where to store the folders on the laptop.'),
];

/**
 * @param {DevicePassword} made
 * @param {boolean} isPhone
 */
function showSteps(made, isPhone) {
  const plain = 'The password and files are sent unencrypted. Turn on HTTPS under This machine first.';
  const warnings = made.warnings ?? (made.server.startsWith('http:') ? [plain] : []);
  showDialog(`Set up ${made.label}`,
    ...warnings.map((text) => h('p', { class: 'warning' }, text)),
    h('ol', { class: 'steps' }, isPhone ? phoneSteps(made, made.only[0]) : laptopSteps(made)),
    copyField(made.server, 'Address'),
    copyField(made.password, 'Password'),
    note(`This password ${rightsText(made)}. It is shown only once.`)).scrollTo(0, 0);
}

/** @param {() => void} onAdded */
export async function addDevice(onAdded) {
  const names = await offeredFolders();
  const label = h('input', { required: true, maxlength: 64, placeholder: 'Work phone', autocomplete: 'off' });
  const own = h('input', { type: 'checkbox', checked: true });
  const ownChoice = choice(own, 'Create a new folder for its photos');
  const warns = h('input', { type: 'checkbox', checked: true });
  const onchange = () => {
    ownChoice.hidden = !phone.checked;
    own.checked = phone.checked;
    warns.checked = phone.checked;
  };
  const phone = h('input', { type: 'radio', name: 'kind', checked: true, onchange });
  const laptop = h('input', { type: 'radio', name: 'kind', onchange });
  const boxes = names.map((value) => h('input', { type: 'checkbox', value }));
  const quota = h('input', { type: 'number', min: 0.001, max: 1e6, step: 'any', placeholder: 'No limit' });
  const rights = rightsChoices();
  const content = [
    h('label', { class: 'labelled' }, 'Name of the device', label),
    choice(phone, 'A phone that uploads its photos'),
    choice(laptop, 'A laptop that syncs some folders'),
    h('div', { class: 'labelled' }, 'Folders it can access'),
    h('div', { class: 'choices flush' }, ownChoice, boxes.map((box) => choice(box, box.value))),
    h('details', {}, h('summary', {}, 'Limits'), rights.choices, choice(warns, 'Warn if it is inactive for a week'),
      h('label', { class: 'labelled' }, 'Quota in GiB', quota)),
  ];
  openDialog('Add a device', content, 'Show the steps', async () => {
    const only = boxes.filter(({ checked }) => checked).map(({ value }) => value);
    if (!label.value.trim()) throw new Error('Give the device a name.');
    if (own.checked && !rights.chosen().read_only) {
      const folder = `Photos of ${label.value.trim().normalize().replace(/[/\\<>:"|?*@.]/g, '_')}`;
      if (names.includes(folder)) throw new Error(`${folder} already exists. Select it, or use another name.`);
      await post('mkdir', { references: [folder], parents: true });
      only.unshift(folder);
    }
    // The daemon treats an empty list as access to all folders.
    if (!only.length) throw new Error('Choose at least one folder.');
    const [made] = await post('login-password', {
      label: label.value,
      only,
      ...rights.chosen(),
      quota: quota.value ? Math.round(quota.value * GIB) : undefined,
      warn_after: warns.checked ? WEEK_SECONDS : undefined,
    });
    // This dialog is closed first, so that the next dialog returns the focus to the page when it closes.
    label.closest('dialog').close();
    onAdded();
    showSteps(made, phone.checked);
  });
}
