// Loads the scripts after the first paint.
requestAnimationFrame(() => setTimeout(() => import('./main.js')));
