// Remembers, for as long as the tab is open, how each folder was arranged and how far it was scrolled.

const MAX_PLACES = 100;

/**
 * @typedef {object} Place
 * @property {'rows' | 'grid'} layout
 * @property {string} sort
 * @property {boolean} descending
 * @property {boolean} isChosen Whether the user has arranged the folder. Until then its content decides.
 * @property {string} search
 * @property {number} scrollTop
 * @property {number} active Index of the item that Tab reaches.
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

/** By address, the latest visit last. */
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
