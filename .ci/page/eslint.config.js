// Paths are relative to the project's root, where scripts/check-page.sh runs the linter.
import js from '@eslint/js';
import globals from 'globals';
import { UNCHECKED } from './unchecked.js';

export default [
  { ignores: UNCHECKED },
  js.configs.recommended,
  { rules: { eqeqeq: 'error', 'max-len': ['error', 120], 'no-var': 'error', 'prefer-const': 'error' } },
  { files: ['node/**/*.js'], languageOptions: { globals: globals.browser } },
  { files: ['tests/**/*.js'], languageOptions: { globals: globals.browser, sourceType: 'script' } },
  { files: ['.ci/**/*.js'], languageOptions: { globals: globals.node } },
];
