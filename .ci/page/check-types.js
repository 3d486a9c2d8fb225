// Type-checks the dashboard's JavaScript with `tsc --checkJs --strict`. The compiler also reports errors in the
// `UNCHECKED` files that checked files import, so those are filtered out.
import { spawnSync } from 'node:child_process';
import { globSync } from 'node:fs';
import { UNCHECKED } from './unchecked.js';

const FLAGS = '--checkJs --strict --noEmit --pretty false --target es2023 --module es2022 --moduleResolution bundler';

const files = globSync('node/**/*.js').filter((path) => !UNCHECKED.includes(path));
const tsc = spawnSync(`${import.meta.dirname}/node_modules/.bin/tsc`, [...FLAGS.split(' '), ...files], {
  encoding: 'utf8',
  stdio: ['ignore', 'pipe', 'inherit'],
});
if (tsc.error) throw tsc.error;
// Each diagnostic starts with its file's path, and continues on indented lines.
const diagnostics = tsc.stdout.split(/^(?=\S)/m).filter(Boolean);
const problems = diagnostics.filter((text) => !UNCHECKED.some((path) => text.startsWith(`${path}(`)));
const hasCrashed = tsc.status !== 0 && diagnostics.length === 0;
console.log(`${problems.join('')}tsc: ${problems.length} problems in ${files.length} files`);
process.exitCode = problems.length || hasCrashed || !files.length ? 1 : 0;
