// Type-checks the dashboard's JavaScript as `tsc --checkJs --strict` does. It uses the compiler API, because the `tsc`
// command would also report errors in the `UNCHECKED` files that checked files import.
import ts from 'typescript';
import { UNCHECKED } from './unchecked.js';

const FLAGS = '--checkJs --strict --noEmit --target es2023 --module es2022 --moduleResolution bundler';

const { options, errors } = ts.parseCommandLine(FLAGS.split(' '));
const files = ts.sys.readDirectory('node', ['.js']).filter((path) => !UNCHECKED.includes(path));
const host = ts.createCompilerHost(options);
const program = ts.createProgram(files, { ...options, types: [] }, host);
const found = files.flatMap((path) => ts.getPreEmitDiagnostics(program, program.getSourceFile(path)));
const problems = ts.sortAndDeduplicateDiagnostics([...errors, ...found]);
console.log(`${ts.formatDiagnostics(problems, host)}tsc: ${problems.length} problems in ${files.length} files`);
process.exitCode = problems.length || !files.length ? 1 : 0;
