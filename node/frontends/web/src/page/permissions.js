// What this browser's login may do, so that the page offers nothing that would be refused.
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

/** Whether it sees earlier versions and the trash. */
export const seesPast = !session.login?.current_only;

/** A limited login reads by name, never by CID, and sees nothing of the machines. */
export const seesAll = !session.login?.only.length && seesPast && !session.login?.quota;

/** Why this login changes nothing, if so. */
export const readOnly = session.login?.read_only ? 'This login is read-only.' : null;
