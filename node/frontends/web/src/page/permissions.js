// The permissions of this browser's login, which the page uses to hide actions that would be refused.
import { get } from './node.js';

/**
 * @typedef {object} Scope
 * @property {string[]} only
 * @property {boolean} read_only
 * @property {boolean} [current_only]
 * @property {number} [quota] In bytes.
 * @property {number} [warn_after] In seconds.
 */
/** @typedef {{ created: string, last_seen: string, last_sent?: string }} LoginTimes */
/** @typedef {Scope & LoginTimes & { id: string, label: string, kind: string }} Login */

/** @type {{ local?: boolean, on_machine?: boolean, owner?: boolean, first_run?: boolean, login?: Login }} */
export const session = await get('session').then(([line]) => line, () => ({}));

/** Whether this login can see earlier versions and the trash. */
export const seesPast = !session.login?.current_only;

/**
 * Whether this login can see everything. A limited login reads only by name, never by CID, and cannot see the machines.
 */
export const seesAll = !session.login?.only.length && seesPast && !session.login?.quota;

/** The reason why this login cannot make changes, or null if it can. */
export const readOnly = session.login?.read_only ? 'This login is read-only.' : null;
