// Times the first screen of a folder from within the page.
/* exported timeFirstScreen */

/** The order of photos may change while the daemon still reads their dates. The page asks again twice a second. */
const STABLE_MS = 3000;
const POLL_MS = 10;

/** @param {Element} element */
function isOnScreen(element) {
  const { top, bottom, height } = element.getBoundingClientRect();
  return height > 0 && top < innerHeight && bottom > 0;
}

/**
 * Gives the time until the last change of the first screen, and the number of rows or thumbnails on it.
 * @param {number} start as from `performance.now()`
 */
const timeFirstScreen = (start) => new Promise((resolve, reject) => {
  let shown = '';
  let screen;
  const timer = setInterval(() => {
    const items = [...document.querySelectorAll(':is(#entry, #photos) :is(.row, .tile)')].filter(isOnScreen);
    if (items.some((item) => item.matches('.tile.plain'))) reject(new Error('a thumbnail was refused'));
    if (!items.length || !items.every((item) => item.matches('.row, :has(img.loaded)'))) {
      shown = '';
      return;
    }
    const names = items.map((item) => item.dataset.name).join('/');
    if (names !== shown) {
      shown = names;
      screen = { milliseconds: performance.now() - start, items: items.length, thumbnails: items[0].matches('.tile') };
    } else if (performance.now() - start - screen.milliseconds > STABLE_MS) {
      clearInterval(timer);
      resolve(screen);
    }
  }, POLL_MS);
});
