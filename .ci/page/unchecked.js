// The page's files that have no types yet. Every other file is linted and type-checked.
export const UNCHECKED = [
  'content.js',
  'dialog.js',
  'entry.js',
  'machine.js',
  'main.js',
  'network.js',
  'node.js',
  'route.js',
  'trash.js',
  'versions.js',
].map((name) => `node/frontends/web/src/page/${name}`);
