// The listing of a folder, with its selection and the edits: new folder, rename, move and remove.
import { actionButton, askName, notify, openDialog } from './dialog.js';
import { byId, errorText, formatSize, get, h, icon, itemsText, post, publisherName } from './node.js';
import { address } from './route.js';
import { removeInside } from './trash.js';

/** Names selected in the open folder. They outlast a new version of it. */
let selected = new Set();
addEventListener('hashchange', () => { selected = new Set(); });

/** Asks for a name and makes that folder. `parent` has the parts of a reference, and none for the list of all files. */
export function newFolder(parent, siblings) {
  askName('New folder', 'Create', '', siblings, async (name) => {
    notify(`Created ${name}.`, await post('mkdir', { references: [[...parent, name].join('/')] }));
  });
}

/** Renames the reference `source`, which is called `old` within `parent`. */
function rename(source, parent, old, siblings, done) {
  askName(`Rename ${old}`, 'Rename', old, siblings, async (name) => {
    notify(`Renamed ${old} to ${name}.`, await post('mv', { sources: [source], destination: [...parent, name].join('/') }));
    done?.();
  });
}

/** Returns the reference that edits a line of the catalogue. */
async function targetOf({ name, publisher, version }) {
  const [found] = await get('entry', { name, machine: publisher, version });
  if (!found) throw new Error(`${name} was added without a name, so it cannot be changed.`);
  return found.target;
}

/** Lets the user walk to a folder, and moves `sources` there. `start` has an entry and a path in it, or nothing for all files. */
function move(sources, what, start, done) {
  const picker = h('div', { class: 'picker', tabindex: -1 });
  let place;
  const shown = () => (place.length ? [place[0].name, ...place.slice(1)].join(' / ') : 'Files');
  const referenceOf = async ([top, ...path]) => [top.target ?? await targetOf(top), ...path].join('/');
  const step = (to, ...text) => h('button', { type: 'button', onclick: () => walk(to) }, text);
  async function stepsFrom(from) {
    if (!from.length) {
      return (await get('ls')).filter(({ kind, name }) => ['directory', 'encrypted'].includes(kind) && !sources.includes(name))
        .map((line) => step([line], icon(line.kind), ` ${line.name} `, h('span', { class: 'muted' }, publisherName(line))));
    }
    const reference = await referenceOf(from);
    return (await get('ls-inside', { reference })).filter(({ kind, name }) => kind === 'directory' && !sources.includes(`${reference}/${name}`))
      .map(({ name }) => step([...from, name], icon('directory'), ` ${name}`));
  }
  async function walk(to) {
    place = to;
    picker.replaceChildren(h('p', { role: 'status' }, 'To ', h('strong', {}, shown())), to.length ? step(to.slice(0, -1), '‹ Up') : '');
    picker.focus();
    const steps = await stepsFrom(to).catch(errorText);
    if (place === to) picker.append(h('div', {}, steps));
  }
  openDialog(`Move ${what}`, picker, 'Move here', async () => {
    if (!place.length || place === start) throw new Error('Choose a folder.');
    // The final slash keeps this from being a rename if the folder has gone meanwhile.
    notify(`Moved ${what} to ${shown()}.`, await post('mv', { sources, destination: `${await referenceOf(place)}/` }));
    done?.();
  });
  walk(start);
}

/** Returns the buttons that rename and move a whole entry, and then call `done`. */
export const entryEdits = (entry, done) => h('div', { id: 'whole', class: 'actions' },
  actionButton('Rename', async () => rename(entry.target, [], entry.name, await get('ls'), done)),
  actionButton('Move into a folder', () => move([entry.target], entry.name, [], done)));

/** Returns the listing of a folder's `lines`, with the controls for editing if the entry allows it. */
export function folderListing({ path, query }, entry, lines) {
  lines.sort((a, b) => (b.kind === 'directory') - (a.kind === 'directory'));
  const row = ({ name, kind, size }) => h('li', {},
    entry.editable ? h('label', {}, h('input', { type: 'checkbox', value: name, 'aria-label': `Select ${name}`, 'data-focus': `select/${name}` })) : null,
    h('a', { href: address([...path, name], query), 'data-focus': `open/${name}` }, icon(kind), h('span', {}, name), h('span', { class: 'muted' }, formatSize(size))));
  const listing = lines.length ? h('ul', { class: 'listing' }, lines.map(row)) : h('p', { class: 'muted' }, 'This folder is empty.');
  return entry.editable ? withEditing(listing, entry, path.slice(1), lines) : listing;
}

function withEditing(listing, entry, inside, lines) {
  const folder = [entry.target, ...inside].join('/');
  const boxes = [...listing.querySelectorAll('input')];
  const names = () => boxes.filter((box) => box.checked).map((box) => box.value);
  const sources = () => names().map((name) => `${folder}/${name}`);
  const button = (text, action, attributes) => actionButton(text, action, { 'data-focus': text, ...attributes });
  const shortcuts = {
    F2: button('Rename', () => rename(sources()[0], [folder], names()[0], lines), { 'aria-keyshortcuts': 'F2' }),
    Delete: button('Remove', () => removeInside(entry, inside, names()), { class: 'danger', 'aria-keyshortcuts': 'Delete' }),
  };
  const [all, count] = [h('input', { type: 'checkbox', 'aria-label': 'Select all', 'data-focus': 'all' }), h('span', { role: 'status' })];
  const adding = h('div', { class: 'actions' }, button('Add files', () => byId('files').click()), button('Add a folder', () => byId('folder').click()),
    button('New folder', () => newFolder([folder], lines)));
  const editing = h('div', { class: 'actions' }, shortcuts.F2, button('Move', () => move(sources(), itemsText(names()), [entry, ...inside])), shortcuts.Delete);
  const select = (isSelected) => {
    boxes.forEach((box, index) => { box.checked = isSelected(box, index); });
    selected = new Set(names());
    const { size } = selected;
    [all.checked, all.indeterminate] = [size > 0 && size === boxes.length, size > 0 && size < boxes.length];
    [adding.hidden, editing.hidden, shortcuts.F2.hidden] = [size > 0, size === 0, size !== 1];
    count.textContent = size ? `${size} selected` : '';
  };
  let anchor;
  all.addEventListener('change', () => select(() => all.checked));
  listing.addEventListener('click', ({ target, shiftKey }) => {
    const clicked = boxes.indexOf(target);
    if (clicked < 0) return;
    const from = shiftKey ? anchor ?? clicked : clicked;
    anchor = clicked;
    select((box, index) => (index >= Math.min(from, clicked) && index <= Math.max(from, clicked) ? target : box).checked);
  });
  const onkeydown = (event) => {
    const row = event.target.closest('li');
    const next = { ArrowDown: row?.nextSibling, ArrowUp: row?.previousSibling }[event.key];
    if (next) next.querySelector(event.target.tagName).focus();
    else if (event.key === 'Escape') select(() => false);
    else if (shortcuts[event.key]?.offsetParent) shortcuts[event.key].click();
    else return;
    event.preventDefault();
  };
  select((box) => selected.has(box.value));
  // Uploads go to the folder that `data-into` names.
  return h('div', { 'data-into': [entry.reference, ...inside].join('/'), onkeydown }, listing, h('div', { id: 'edit' }, h('label', { hidden: !lines.length, title: 'Select all' }, all), count, adding, editing));
}
