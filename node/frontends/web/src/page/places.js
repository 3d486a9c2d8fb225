// Remembers each folder's layout, sort order and scroll position for as long as the browser tab is open.

const MAX_PLACES = 100;

/**
 * @typedef {object} Place
 * @property {'rows' | 'grid'} layout
 * @property {string} sort
 * @property {boolean} descending
 * @property {boolean} isChosen Whether the user has chosen the layout or order. Until then, they depend on the content.
 * @property {string} search
 * @property {number} scrollTop
 * @property {number} active The index of the item that receives the focus when the user tabs into the list.
 */

/** @returns {Map<string, Place>} */
function storedPlaces() {
  try {
    return new Map(JSON.parse(sessionStorage.getItem('places') ?? '[]'));
  } catch {
    // The browser may deny storage.
    return new Map();
  }
}

/** The view state by address, with the most recently visited last. */
const places = storedPlaces();

/**
 * @param {string} address
 * @param {Partial<Place>} defaults
 * @returns {Place}
 */
export function placeAt(address, defaults = {}) {
  const place = places.get(address) ?? {
    layout: 'rows', sort: 'name', descending: false, isChosen: false, search: '', scrollTop: 0, active: 0, ...defaults,
  };
  places.delete(address);
  places.set(address, place);
  return place;
}

addEventListener('pagehide', () => sessionStorage.setItem('places', JSON.stringify([...places].slice(-MAX_PLACES))));
