// Loads the file or folder that the address stands for, and again when the catalogue changes.
import { actionButton } from './dialog.js';
import { EntryPage } from './entry-page.js';
import { firstPageQuery } from './folder-view.js';
import { byId, errorText, h, machineName } from './node.js';
import { address, currentRoute } from './route.js';
import { browse, refusalOf } from './stored.js';
import { entryAddress, findEntry, ownerOf } from './versions.js';
import { showViewer } from './viewer.js';

const MISSING = 'There is no such file or folder. It may have been removed.';

/** The page on display, its address, and the state of the catalogue that it was last loaded for. */
let open;

/** Shows the file or folder at the current address. `entries` is the catalogue, newest first. */
export function showEntry(entries) {
  const route = currentRoute();
  const place = address(route.path, route.query);
  if (open?.place !== place) {
    open?.page.close();
    open = route.path.length ? { place, page: new EntryPage(route) } : undefined;
    if (open) byId('main').scrollTop = 0;
  }
  if (!open) return;
  showViewer(open.page.shownFolder);
  const namesakes = entries.filter(({ name }) => name.normalize() === route.path[0].normalize());
  const state = JSON.stringify(namesakes, ['publisher', 'version', 'cid', 'others']);
  if (open.state === state) return;
  const loading = { ...open, state };
  open = loading;
  const show = (loaded) => open === loading && open.page.show(loaded.stored, loaded);
  loadItem(route, namesakes).then(show).catch((error) => {
    if (open !== loading) return;
    open.page.close();
    open = { place, page: new EntryPage(route) };
    const link = (line) => h('a', { href: entryAddress(line) }, `${line.name} from ${machineName(...ownerOf(line))}`);
    const ways = error.message === MISSING
      ? [...namesakes.map(link), h('a', { href: '#trash' }, 'Look in the trash')]
      : [actionButton('Try again', () => showEntry(entries))];
    open.page.showFailure(errorText(error), ...ways);
  });
}

/** Makes the next `showEntry` load the page again, although its version is the same. */
export function invalidateEntry() {
  if (open) open.state = undefined;
}

/** Loads the entry, the file or folder in it, and a folder's first page or else the error that it gave. */
async function loadItem(route, namesakes) {
  const inside = route.path.slice(1);
  const query = firstPageQuery(route);
  const read = (source) => browse([source, ...inside].join('/'), query)
    .then((answer) => ({ answer }), (error) => ({ error }));
  // Nearly every address means the one current version. Reading that meanwhile saves two round trips.
  const [line] = namesakes;
  const isPlain = namesakes.length === 1 && !route.query.includes('version=');
  const guess = isPlain && `${line.publisher}/${line.name}@${line.version}`;
  const early = guess && read(guess);
  const entry = await findEntry(route, namesakes);
  if (!entry) throw new Error(MISSING);
  const { answer, error } = await (entry.source === guess ? early : read(entry.source));
  if (error && inside.length) throw error.kind === 'not_found' ? new Error(MISSING) : error;
  // What cannot be read can still be removed, or replaced by an earlier version.
  const stored = { entry, inside, item: answer ?? entry, refusal: refusalOf(entry, answer?.refusal) };
  const lacksKey = entry.kind === 'encrypted' && entry.source === entry.cid;
  const wasRearranged = JSON.stringify(query) !== JSON.stringify(firstPageQuery(route));
  return { stored, answer: wasRearranged ? undefined : answer, error: lacksKey ? undefined : error };
}
