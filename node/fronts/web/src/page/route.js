// Page addresses: `#content/NAME/folder/file?machine=…`, `#trash`, `#network` and `#machine`.
//
// The history entries before a file or folder are always its parents, so the browser's Back goes up one level.
const VIEWS = ['content', 'trash', 'network', 'machine'];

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
  const [text, query = ''] = location.hash.slice(1).split('?');
  const [first, ...path] = text.split('/').filter(Boolean).map(decode);
  return { view: VIEWS.includes(first) ? first : 'content', path: first === 'content' ? path : [], query };
}

/** Returns the address of a file or folder. An empty path is the list of all files. */
export function address(path, query) {
  return ['#content', ...path.map(encodeURIComponent)].join('/') + (path.length && query ? `?${query}` : '');
}

/** Inserts the parents into the history, unless the current address was reached from its parent. */
export function recordParents() {
  const { view, path, query } = currentRoute();
  if (path.length && !history.state) {
    const first = previous === address(path.slice(0, -1), query) ? path.length : 0;
    for (let depth = first; depth <= path.length; depth += 1) {
      history[depth === first ? 'replaceState' : 'pushState']({ depth }, '', address(path.slice(0, depth), query));
    }
  }
  previous = view === 'content' ? address(path, query) : undefined;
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
