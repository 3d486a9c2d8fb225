// Sends a browser on to the path below which its cookie is valid. The daemon inlines this script in the pages that it
// shows after a login, and to a browser that has sent no cookie. `location.replace` keeps a login link out of the
// history.

/** @returns {string | null} The path that the dashboard has stored for this origin. */
function storedPath() {
  try {
    return localStorage.getItem('path');
  } catch {
    return null;
  }
}

/**
 * Continues from the page that follows a login. The owner's earlier login is kept, because other tabs may use it.
 * @param {HTMLAnchorElement} link
 * @param {string | null} own
 */
async function enter(link, own) {
  const session = own && link.dataset.login === 'owner'
    && await fetch(`${own}/api/v1/session`).then((answer) => answer.json()).catch(() => null);
  location.replace((session?.owner ? `${own}/` : link.href) + location.hash);
}

/**
 * Opens the requested address below the path `own`. A browser that arrives from another site is below it already, but
 * has withheld its cookie.
 * @param {string} own
 */
async function retry(own) {
  document.documentElement.hidden = true;
  const rest = location.pathname.replace(/^\/b\/[0-9a-f]{32}/, '') || '/';
  if (location.pathname !== own + rest) {
    location.replace(own + rest + location.search + location.hash);
  } else if (await fetch(`${own}/api/v1/session`).then((answer) => answer.status !== 401, () => false)) {
    // A reload would repeat the navigation from the other site, and a change of the fragment alone loads nothing.
    location.replace(rest + location.search + location.hash);
  } else {
    document.documentElement.hidden = false;
  }
}

const link = document.querySelector('a[data-login]');
const own = storedPath();
if (link instanceof HTMLAnchorElement) enter(link, own);
else if (own) retry(own);
