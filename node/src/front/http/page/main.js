// Starts the page: its views, and the events that keep them true.
import { by, machine } from './node.js';
import { glance as network } from './network.js';
import { changed, load } from './content.js';
import { progress } from './upload.js';
import { look } from './machine.js';

function view() {
  const views = ['content', 'network', 'machine'];
  const wanted = views.find((name) => location.hash === `#${name}`) ?? 'content';
  for (const name of views) by(name).hidden = name !== wanted;
  look(wanted === 'machine').catch(() => {});
  for (const link of document.querySelectorAll('nav a')) {
    if (link.hash === `#${wanted}`) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
}
addEventListener('hashchange', view);
view();

let live;

/** What the node says, from now on. */
function listen() {
  live = new EventSource('/api/v1/live');
  live.addEventListener('glance', (event) => glance(JSON.parse(event.data)));
  live.addEventListener('update', changed);
  live.addEventListener('open', load);
  live.addEventListener('error', () => { by('state').textContent = 'the node does not answer; trying again …'; });
}

const IDENTITY = {
  copied: 'this machine is a copy of another one, and adds nothing: run `p2p-node network new-identity` on it',
  copy_elsewhere: 'a copy of this machine is running: run `p2p-node network new-identity` there',
  shut_out: 'to join again, run `p2p-node network new-identity` on this machine',
};

function glance(now) {
  const { status } = now;
  by('name').textContent = `${status.network} · ${machine(status.peer_id, status.label)}`;
  const short = status.replication.under_replicated;
  const copies = status.known_peers === 0 ? 'no other machine yet' : short ? `${short} chunks short of copies` : 'all copies are there';
  by('state').textContent = `${status.peers} ${status.peers === 1 ? 'peer' : 'peers'}, ${copies}`;
  const trouble = [IDENTITY[status.identity], status.alone, status.wrong_clock].filter(Boolean).join(' · ');
  // Screen readers repeat a text that is set again.
  if (by('trouble').textContent !== trouble) by('trouble').textContent = trouble;
  by('trouble').hidden = !trouble;
  network(now);
  progress(now.uploads);
}

/**
 * Who does not look needs no news. A browser has six connections to a node for all its tabs and the pages that it keeps for
 * "back"; were each to hold one, the seventh would wait for ever.
 */
function attend() {
  const seen = document.visibilityState === 'visible';
  if (seen && !live) listen();
  if (!seen) leave();
}

function leave() {
  live?.close();
  live = undefined;
}
document.addEventListener('visibilitychange', attend);
addEventListener('pageshow', attend);
addEventListener('pagehide', leave);
attend();
