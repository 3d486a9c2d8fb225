// Recognises swipe gestures, and lets the content follow the finger during a swipe.

const SWIPE_PX = 50;
/** The height of the strip at the bottom of a video, where dragging seeks instead of swiping. */
const CONTROLS_PX = 70;

/**
 * @param {HTMLElement} element Receives the current horizontal drag distance in the CSS property `--drag`.
 * @param {Record<'left' | 'right' | 'down', () => unknown>} actions
 */
export function onSwipe(element, actions) {
  /** @type {PointerEvent | undefined} */
  let start;
  const reset = () => {
    start = undefined;
    element.style.removeProperty('--drag');
  };
  element.addEventListener('pointerdown', (event) => {
    const { target } = event;
    const isSeeking = target instanceof HTMLVideoElement && event.offsetY > target.clientHeight - CONTROLS_PX;
    reset();
    // Only the first finger starts a swipe, because a second finger begins a pinch.
    if (event.isPrimary && !event.button && !isSeeking && !element.matches('.zoomed, .pinched')) start = event;
  });
  element.addEventListener('pointermove', ({ clientX }) => {
    if (start) element.style.setProperty('--drag', `${clientX - start.clientX}px`);
  });
  element.addEventListener('pointerleave', reset);
  element.addEventListener('pointerup', ({ clientX, clientY }) => {
    if (!start) return;
    const across = clientX - start.clientX;
    const down = clientY - start.clientY;
    reset();
    if (Math.abs(across) > Math.max(SWIPE_PX, Math.abs(down))) actions[across < 0 ? 'left' : 'right']();
    else if (down > 2 * SWIPE_PX) actions.down();
  });
}
