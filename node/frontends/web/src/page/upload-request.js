// The requests of an upload, which must outlast lost connections, a phone's sleep and a restart of the daemon.

const STALL_MS = 30_000;
/** After the last byte of a part, the daemon may wait for slow machines to take their copies. */
const ANSWER_MS = 300_000;
const FIRST_PAUSE_MS = 500;
const MAX_PAUSE_MS = 15_000;
/** The daemon reports its own stop like any other failure, so a failure is final only if it repeats. */
const MAX_FAILURES = 3;
/** No answer, or that of a proxy which got none. */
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
    // A proxy answers in its own way.
    throw unexplained;
  }
  const error = lines.find((line) => line.error)?.error;
  if (error) throw new RequestError([error.message, error.hint].filter(Boolean).join('; '), status);
  // 409 tells the offset from which to go on.
  if (status !== 200 && status !== 409) throw unexplained;
  return lines;
}

/**
 * Sends bytes by PUT or a command by POST, and returns the answer's lines. `fetch` would report no progress.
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
    request.open('PUT', `/api/v1/${route}`);
    request.send(body);
  } else {
    // A command cannot be taken back, so its answer still matters after a cancel.
    signal.addEventListener('abort', () => abortAfter(STALL_MS), untilEnded);
    request.open('POST', `/api/v1/${route}`);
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
  /** The requests that wait to be repeated. */
  waiting = 0;
  /** A commit that fails discards its files, so its repetition no longer tells the reason. */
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
