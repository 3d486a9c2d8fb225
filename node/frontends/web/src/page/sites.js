// Shows whether each site can be lost, once there are two.
import { byId, formatTime, h, update } from './node.js';

/**
 * @typedef {object} Site
 * @property {string} name
 * @property {string[]} machines
 * @property {boolean} can_be_lost
 * @property {string | null} as_of
 * @property {string} [problem]
 * @property {string[]} [exceptions]
 */

/** @param {Site} site */
function describe({ can_be_lost: canBeLost, as_of: time, problem, exceptions = [] }) {
  const except = exceptions.length > 0 ? ` Not covered, with only one copy: ${exceptions.join(', ')}.` : '';
  if (canBeLost && time) return `It can be lost, as of ${formatTime(time)}.${except}`;
  return time ? `${problem} Everything up to ${formatTime(time)} would survive.${except}` : `${problem}`;
}

/** @param {Site} site */
function siteLine(site) {
  const machines = site.machines.length > 0 ? ` (${site.machines.join(', ')})` : '';
  return h('p', {}, h('strong', {}, `Site ${site.name}`), `${machines}: ${describe(site)}`);
}

/** @param {{ sites: Site[] }} status */
export function showSites({ sites }) {
  update(byId('sites'), sites.length > 1 ? sites.map(siteLine) : []);
}
