// Page addresses: `#content/NAME/folder/file?machine=…`, and `#VIEW` for the other views.
// A folder's address with `photo=NAME` shows that picture over the folder, and `#photos?photo=PATH` over all photos.
//
// The history entries before a file or folder are its parents, so the browser's Back goes up one level. A search result
// follows its search instead. `floor` in an entry's state is the depth down to which its parents precede it.
import { placeAt } from './places.js';
import { readOnly, seesAll, seesPast } from './permissions.js';

const MACHINE_VIEWS = seesAll ? ['space', 'network', 'machine'] : [];
/** The views that this login has. */
export const VIEWS = [
  'content', 'photos', ...(seesPast ? ['trash'] : []), 'conflicts', ...(readOnly ? [] : ['links']), ...MACHINE_VIEWS,
];

let previous;
let previousFloor = 0;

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
    const isChild = previous === steps.at(-2);
    // The addresses of one folder can differ in their query.
    const isResult = !isChild && previous?.startsWith('#content') && placeAt(previous).search
      && steps.some((step) => step.split('?')[0] === previous.split('?')[0]);
    const first = isChild || isResult ? steps.length - 1 : 0;
    const floor = isChild ? previousFloor : first;
    for (let depth = first; depth < steps.length; depth += 1) {
      history[depth === first ? 'replaceState' : 'pushState']({ depth, floor }, '', steps[depth]);
    }
  }
  previous = view === 'content' ? address(path, query) : top;
  previousFloor = history.state?.floor ?? 0;
}

/** Returns the attributes of a link to the parent at `depth`. */
export function parentLink({ path, query }, depth, isReachable = () => depth >= previousFloor) {
  const onclick = (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey || !isReachable()) return;
    event.preventDefault();
    history.go(depth - path.length);
  };
  return { href: address(path.slice(0, depth), query), onclick };
}

/** Returns the attributes of a link to the parent, or to the search that has led here. */
export const backLink = (route) => parentLink(route, route.path.length - 1, () => true);
