// Sends and retries upload requests, which must survive lost connections, a sleeping phone and a restart of the daemon.

const STALL_MS = 30_000;
/**
 * The response timeout after the last byte of a part. The daemon may have to wait for slow machines to store their
 * copies.
 */
const ANSWER_MS = 300_000;
const FIRST_PAUSE_MS = 500;
const MAX_PAUSE_MS = 15_000;
/**
 * The daemon reports its own shutdown like any other error, so an error is final only after this many failed attempts.
 */
const MAX_FAILURES = 3;
/** The statuses that mean the daemon is unreachable: 0 for no response, and those of a proxy that got no response. */
const UNREACHABLE_STATUSES = [0, 408, 502, 503, 504];

export class RequestError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if no answer came
   */
  constructor(message, status) {
    super(message);
    this.status = status;
    this.unreachable = UNREACHABLE_STATUSES.includes(status);
  }
}

/**
 * Waits for a time, or until the signal aborts.
 * @param {number} milliseconds
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export function pause(milliseconds, signal) {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal.removeEventListener('abort', wake);
      resolve();
    };
    const timer = setTimeout(wake, signal.aborted ? 0 : milliseconds);
    signal.addEventListener('abort', wake);
  });
}

/**
 * @param {XMLHttpRequest} request
 * @returns {any[]}
 */
function parseAnswer({ status, responseText }) {
  if (status === 401) throw new RequestError('This browser is no longer logged in.', status);
  const unexplained = new RequestError(`The upload failed with status ${status}.`, status);
  let lines;
  try {
    lines = responseText.split('\n').filter(Boolean).map((line) => JSON.parse(line));
  } catch {
    // The body is not JSON, as when a proxy sends its own error page.
    throw unexplained;
  }
  const error = lines.find((line) => line.error)?.error;
  if (error) throw new RequestError([error.message, error.hint].filter(Boolean).join('; '), status);
  // Status 409 is not an error: its body gives the offset from which to resume.
  if (status !== 200 && status !== 409) throw unexplained;
  return lines;
}

/**
 * Sends bytes by PUT or a command by POST, and returns the response's JSON lines. It uses `XMLHttpRequest`, because
 * `fetch` does not report upload progress.
 * @param {string} route
 * @param {Blob | object} body
 * @param {AbortSignal} signal
 * @param {(bytes: number) => void} [onProgress]
 */
export async function send(route, body, signal, onProgress) {
  signal.throwIfAborted();
  const request = new XMLHttpRequest();
  const ended = new AbortController();
  const untilEnded = { signal: ended.signal };
  let watchdog = 0;
  /** @param {number} milliseconds */
  const abortAfter = (milliseconds) => {
    clearTimeout(watchdog);
    watchdog = setTimeout(() => request.abort(), milliseconds);
  };
  // A phone that wakes up can leave a request hanging.
  document.addEventListener('visibilitychange', () => document.hidden || abortAfter(STALL_MS), untilEnded);
  if (body instanceof Blob) {
    request.upload.addEventListener('progress', ({ loaded }) => {
      abortAfter(loaded < body.size ? STALL_MS : ANSWER_MS);
      onProgress?.(loaded);
    }, untilEnded);
    signal.addEventListener('abort', () => request.abort(), untilEnded);
    abortAfter(STALL_MS);
    request.open('PUT', `api/v1/${route}`);
    request.send(body);
  } else {
    // A command cannot be undone, so after a cancellation this still waits for the response, up to `STALL_MS`.
    signal.addEventListener('abort', () => abortAfter(STALL_MS), untilEnded);
    request.open('POST', `api/v1/${route}`);
    request.setRequestHeader('content-type', 'application/json');
    request.send(JSON.stringify(body));
  }
  await new Promise((resolve) => { request.addEventListener('loadend', resolve); });
  clearTimeout(watchdog);
  ended.abort();
  return parseAnswer(request);
}

/** Repeats requests until the daemon answers them. */
export class Retrier {
  /** The number of requests that are waiting to be retried. */
  waiting = 0;
  /**
   * The last error message. It is kept because a failed commit discards its files, so a retry no longer reports the
   * cause.
   */
  lastFailure = '';

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.signal = signal;
  }

  /**
   * @param {string} route
   * @param {Blob | object} body
   */
  async send(route, body) {
    let failures = 0;
    for (let delay = FIRST_PAUSE_MS; ; delay = Math.min(2 * delay, MAX_PAUSE_MS)) {
      try {
        return await send(route, body, this.signal);
      } catch (error) {
        if (!(error instanceof RequestError)) throw error;
        if (!error.unreachable) {
          failures += 1;
          this.lastFailure = error.message;
          if (error.status !== 500 || failures === MAX_FAILURES) throw error;
        }
      }
      await this.wait(delay);
    }
  }

  /**
   * Waits for a time, or until the page is shown or online again.
   * @param {number} milliseconds
   */
  async wait(milliseconds) {
    this.signal.throwIfAborted();
    const woken = new AbortController();
    const wake = () => woken.abort();
    const untilWoken = { signal: woken.signal };
    document.addEventListener('visibilitychange', wake, untilWoken);
    window.addEventListener('online', wake, untilWoken);
    this.signal.addEventListener('abort', wake, untilWoken);
    this.waiting += 1;
    await pause(milliseconds, woken.signal);
    this.waiting -= 1;
    wake();
  }
}
