// Page addresses: `#content/NAME/folder/file?machine=…`, and `#VIEW` for the other views.
// A folder's address with `photo=NAME` shows that picture over the folder, and `#photos?photo=PATH` over all photos.
//
// The history entries before a file or folder are always its parents, so the browser's Back goes up one level.
import { readOnly, seesAll, seesPast } from './permissions.js';

const MACHINE_VIEWS = seesAll ? ['space', 'network', 'machine'] : [];
/** The views that this login has. */
export const VIEWS = [
  'content', 'photos', ...(seesPast ? ['trash'] : []), 'conflicts', ...(readOnly ? [] : ['links']), ...MACHINE_VIEWS,
];

let previous;

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    // A typed address may contain a bare percent sign.
    return part;
  }
}

/** Parses the current address. `query` distinguishes entries with the same name, and may choose a version. */
export function currentRoute() {
  const [text, search = ''] = location.hash.slice(1).split('?');
  const [first, ...path] = text.split('/').filter(Boolean).map(decode);
  const parameters = new URLSearchParams(search);
  const photo = parameters.get('photo');
  parameters.delete('photo');
  const view = VIEWS.includes(first) ? first : 'content';
  return { view, path: first === 'content' ? path : [], query: parameters.toString(), photo };
}

/** Returns the address of a file or folder. An empty path is the list of all files. */
export function address(path, query) {
  return ['#content', ...path.map(encodeURIComponent)].join('/') + (path.length && query ? `?${query}` : '');
}

/**
 * Returns the address of a picture in the viewer, over its folder.
 * @param {{path: string[], query: string}} folder
 * @param {string} photo
 */
export function photoAddress({ path, query }, photo) {
  return address(path, [query, new URLSearchParams({ photo })].filter(Boolean).join('&'));
}

/** Inserts the parents into the history, unless the current address was reached from its parent. */
export function recordParents() {
  const { view, path, query, photo } = currentRoute();
  const top = `#${view}`;
  if ((path.length || photo) && !history.state) {
    const steps = [top, ...path.map((_, index) => address(path.slice(0, index + 1), query))];
    if (photo) steps.push(location.hash);
    const first = previous === steps.at(-2) ? steps.length - 1 : 0;
    for (let depth = first; depth < steps.length; depth += 1) {
      history[depth === first ? 'replaceState' : 'pushState']({ depth }, '', steps[depth]);
    }
  }
  previous = view === 'content' ? address(path, query) : top;
}

/** Returns the attributes of a link to the parent at `depth`. */
export function parentLink({ path, query }, depth) {
  const onclick = (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    history.go(depth - path.length);
  };
  return { href: address(path.slice(0, depth), query), onclick };
}
