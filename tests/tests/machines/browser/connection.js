// Lets a test count the bytes that the page uploads, and break its connection at an exact byte.
const connection = {
  sentBytes: 0,
  /** The connection is down from this byte on. */
  limit: Infinity,
  /** Larger requests break, as behind a proxy. */
  maxRequestBytes: Infinity,
  /** Numbers of requests that break at once. */
  lostRequests: [],
  /** So many commits take effect without the page reading their answer. */
  lostCommits: 0,
};
window.connection = connection;

const { send } = XMLHttpRequest.prototype;
let requests = 0;
XMLHttpRequest.prototype.send = function sendUnreliably(body) {
  requests += 1;
  const room = connection.limit - connection.sentBytes;
  if (room <= 0 || body.size > connection.maxRequestBytes || connection.lostRequests.includes(requests)) {
    setTimeout(() => this.dispatchEvent(new ProgressEvent('loadend')));
    return;
  }
  const loseAnswer = () => this.addEventListener('readystatechange', () => this.abort(), { once: true });
  if (body instanceof Blob) {
    const delivered = Math.min(body.size, room);
    connection.sentBytes += delivered;
    if (delivered < body.size) loseAnswer();
    send.call(this, body.slice(0, delivered));
    return;
  }
  if (connection.lostCommits && JSON.parse(body).ids) {
    connection.lostCommits -= 1;
    loseAnswer();
  }
  send.call(this, body);
};
