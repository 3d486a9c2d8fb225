// What this browser's login may do, so that the page offers nothing that would be refused.
import { get } from './node.js';

/** @type {{ local?: boolean, owner?: boolean }} */
export const session = await get('session').then(([line]) => line, () => ({}));
