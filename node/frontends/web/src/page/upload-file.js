// Uploads one file in parts, resuming from the offset that the daemon reports. The file is then staged: it is stored,
// but not yet in any folder.
import { RequestError, send } from './upload-request.js';

/** @typedef {'waiting' | 'sending' | 'staged' | 'stored' | 'failed' | 'cancelled'} FileState */
/**
 * @typedef {object} CommitLine
 * @property {string} id
 * @property {'added' | 'unchanged' | 'taken' | 'unknown' | 'failed'} outcome
 * @property {string} stored_as
 * @property {{ min: number, wanted: number }} replicas
 * @property {string[]} [warnings]
 * @property {string} [message]
 */

const MAX_PART_BYTES = 16 << 20;
/** Below nginx's default limit of 1 MiB for a request. */
const MIN_PART_BYTES = 512 << 10;
const SAMPLE_BYTES = 16 << 10;
/** The upload fails after this many consecutive parts fail without progress while the daemon is reachable. */
const MAX_FRUITLESS_PARTS = 5;
const FRUITLESS_PAUSE_MS = 500;

/** @type {Set<string>} */
const idsInUse = new Set();

/**
 * Reads a file's start, middle and end.
 * @param {File} file
 */
async function readSample(file) {
  const starts = [0, Math.floor(file.size / 2), Math.max(0, file.size - SAMPLE_BYTES)];
  try {
    const sample = new Blob(starts.map((start) => file.slice(start, start + SAMPLE_BYTES)));
    return new Uint8Array(await sample.arrayBuffer());
  } catch {
    throw new Error('The file was changed or removed, or cannot be read. Choose it again.');
  }
}

/**
 * Returns a 64-bit hash in hexadecimal. `crypto.subtle` is unavailable when a phone loads the page over plain HTTP.
 * @param {Uint8Array} bytes
 */
function fingerprint(bytes) {
  return [0x9e3779b1, 0x85ebca6b].map((factor) => {
    let hash = factor;
    for (const byte of bytes) {
      hash = Math.imul(hash ^ byte, factor);
      hash ^= hash >>> 15;
    }
    return (hash >>> 0).toString(16).padStart(8, '0');
  }).join('');
}

export class FileUpload {
  /** @type {FileState} */
  state = 'waiting';
  /** The upload id, which is empty unless the daemon may hold a part of the file. */
  id = '';
  sentBytes = 0;
  /** How many times the daemon has lost the staged file before it was committed. */
  losses = 0;
  /** @type {CommitLine | undefined} Set once the file is stored. */
  result;
  failure = '';
  /** @type {string | null} The folder for which the upload began. The daemon would start over for any other. */
  #into = null;

  /**
   * @param {File} file
   * @param {string} path
   * @param {import('./upload-batch.js').Destination} destination
   */
  constructor(file, path, destination) {
    this.file = file;
    this.path = path;
    this.destination = destination;
    // These values are saved now, because a browser may report a size of 0 once the file has been deleted.
    this.size = file.size;
    this.modified = file.lastModified;
  }

  /** Derives the upload id from the file, so that a reopened page can resume an earlier upload. */
  async #claimId() {
    this.#into = this.destination.into;
    const description = JSON.stringify([this.#into, this.path, this.size, this.modified]);
    const stem = fingerprint(new TextEncoder().encode(description)) + fingerprint(await readSample(this.file));
    let number = 0;
    while (idsInUse.has(`${stem}-${number}`)) number += 1;
    this.id = `${stem}-${number}`;
    idsInUse.add(this.id);
  }

  /** @param {number} offset */
  #route(offset) {
    const query = new URLSearchParams({ path: this.path, size: `${this.size}`, offset: `${offset}` });
    if (this.#into) query.set('into', this.#into);
    if (this.modified > 0) query.set('modified', `${this.modified}`);
    return `uploads/${this.id}?${query}`;
  }

  /** @param {import('./upload-request.js').Retrier} retrier */
  async stage(retrier) {
    this.state = 'sending';
    if (!this.id) await this.#claimId();
    // Sending an empty part returns the daemon's offset. It also reveals a refusal, which a browser may miss while it
    // is still sending a body.
    const askPosition = async () => (await retrier.send(this.#route(0), new Blob()))[0];
    /** @type {{ offset: number, done: boolean }} */
    let position = this.size > MIN_PART_BYTES ? await askPosition() : { offset: 0, done: false };
    let partBytes = MAX_PART_BYTES;
    let resumedAt = position.offset;
    let fruitless = 0;
    while (!position.done) {
      const { offset } = position;
      const part = this.file.slice(offset, offset + partBytes);
      this.sentBytes = offset;
      try {
        [position] = await send(this.#route(offset), part, retrier.signal, (bytes) => {
          this.sentBytes = offset + bytes;
        });
        if (!position.done && position.offset === offset) throw new RequestError('No data was accepted.', 500);
      } catch (error) {
        if (!(error instanceof RequestError && (error.unreachable || [413, 500].includes(error.status)))) throw error;
        // A browser reports a deleted file as a network error, so this checks that the file is still readable.
        await readSample(this.file);
        await retrier.wait(fruitless * FRUITLESS_PAUSE_MS);
        position = await askPosition();
        fruitless = position.done || position.offset !== resumedAt ? 0 : fruitless + 1;
        resumedAt = position.offset;
        if (fruitless === MAX_FRUITLESS_PARTS) {
          throw error.status ? error : new Error('The connection keeps dropping. Check the machine\'s free space.');
        }
        // A proxy may limit the size of a request.
        if (fruitless) partBytes = Math.max(MIN_PART_BYTES, partBytes / 8);
      }
    }
    this.sentBytes = this.size;
    this.state = 'staged';
  }

  queue() {
    this.state = 'waiting';
    this.sentBytes = 0;
  }

  /** Whether the folder has been renamed since this upload began. */
  get isOutdated() {
    return this.#into !== this.destination.into;
  }

  /** @param {'stored' | 'failed'} state */
  #end(state) {
    this.state = state;
    idsInUse.delete(this.id);
    this.id = '';
  }

  /** @param {CommitLine} result */
  succeed(result) {
    this.result = result;
    this.#end('stored');
  }

  /**
   * Marks the upload as failed. The daemon keeps the parts that were sent, so that a retry can resume.
   * @param {string} message
   */
  fail(message) {
    this.failure = message;
    this.#end('failed');
  }

  cancel() {
    const { id } = this;
    this.state = 'cancelled';
    this.id = '';
    if (!id) return;
    // The id stays reserved until this request ends, or the request could delete a new upload of the same file. If the
    // request fails, the daemon lets the upload expire.
    const release = () => idsInUse.delete(id);
    fetch(`api/v1/uploads/${id}`, { method: 'DELETE', priority: 'low' }).then(release, release);
  }
}
