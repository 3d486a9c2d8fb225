// What this browser's login may do, so that the page offers nothing that would be refused.
import { get } from './node.js';

/** @typedef {{ only: string[], read_only: boolean }} Scope */
/** @typedef {Scope & { id: string, label: string, kind: string, created: string, last_seen: string }} Login */

/** @type {{ local?: boolean, on_machine?: boolean, owner?: boolean, login?: Login }} */
export const session = await get('session').then(([line]) => line, () => ({}));

/** A login that sees only some folders reads by name, never by CID, and sees nothing of the machines. */
export const seesAll = !session.login?.only.length;

/** Why this login changes nothing, if so. */
export const readOnly = session.login?.read_only ? 'This login only reads.' : null;
