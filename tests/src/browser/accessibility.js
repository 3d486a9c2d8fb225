// The part of `Browser::assert_accessible` that runs in the page.
/* exported findProblems */

const COLOUR_RULES = ['color-contrast', 'link-in-text-block'];
/** A long list would report the same fault for every row. */
const MAX_EXAMPLES = 3;
/** A headless browser sometimes stops drawing frames. */
const FRAME_TIMEOUT_MS = 1000;

/** Lets the page react to a new size or theme, and ends its transitions. */
async function settle() {
  await new Promise((resolve) => {
    requestAnimationFrame(() => requestAnimationFrame(resolve));
    setTimeout(resolve, FRAME_TIMEOUT_MS);
  });
  for (const animation of document.getAnimations()) {
    if (Number.isFinite(animation.effect.getComputedTiming().endTime)) animation.finish();
  }
}

/**
 * Describes the regions whose content is cut off or scrolls sideways. A table may scroll in a box of its own.
 * @param {number} width
 */
function findOverflow(width) {
  const regions = document.querySelectorAll('html, header, main, footer, footer > *, dialog, [role=menu]');
  return [...regions].flatMap((region) => {
    const { left, right } = region.getBoundingClientRect();
    const excess = Math.max(region.scrollWidth - region.clientWidth, right - width, -left);
    // Widths are rounded.
    if (excess <= 1) return [];
    const culprit = [...region.querySelectorAll('*')].find((child) => child.getBoundingClientRect().right > right + 1);
    return [`<${region.localName}> overflows by ${excess} px: ${(culprit ?? region).outerHTML.slice(0, 200)}`];
  });
}

/**
 * @param {{ width: number, coloursOnly: boolean }} options
 * @returns {Promise<string[]>}
 */
async function findProblems({ width, coloursOnly }) {
  await settle();
  const problems = findOverflow(width);
  if (!window.axe) return problems;
  // Frames show users' files, whose faults the page cannot fix.
  const options = { resultTypes: ['violations'], iframes: false, preload: false, selectors: false };
  const { violations } = await window.axe.run(coloursOnly ? { ...options, runOnly: COLOUR_RULES } : options);
  for (const { id, impact, nodes } of violations) {
    if (impact !== 'serious' && impact !== 'critical') continue;
    problems.push(...nodes.slice(0, MAX_EXAMPLES).map((node) => `${id}: ${node.html}\n${node.failureSummary}`));
  }
  return problems;
}
