// Uploads the files that were chosen together, and commits them to their folder in few versions.
import { get } from './node.js';
import { followMove } from './references.js';
import { FileUpload } from './upload-file.js';
import { Retrier, pause } from './upload-request.js';

/** @import { CommitLine, FileState } from './upload-file.js' */
/** @typedef {'keep_both' | 'replace'} TakenAnswer */
/**
 * @typedef {object} Chosen
 * @property {{ path: string, file: File }[]} files
 * @property {string[]} emptyFolders
 */
/**
 * @typedef {object} Destination
 * @property {string | null} into A folder's reference. Without one, each file becomes a name of its own.
 * @property {string} [title]
 * @property {boolean} [create] Whether to create the folder if it is missing.
 * @property {boolean} [keepBoth] Whether a file whose name exists gets a numbered name without asking the user.
 */

/**
 * The maximum number of files sent at once. A browser opens six connections per host, and the page needs some for other
 * requests.
 */
const MAX_SENDING = 3;
/** The daemon's limit for one commit. */
const MAX_COMMIT_FILES = 1000;
/**
 * The first interval between commits. Each commit creates a version and only ten are retained, so the interval grows to
 * `MAX_COMMIT_MS`. With a longer interval, staged files would expire.
 */
const FIRST_COMMIT_MS = 60_000;
const MAX_COMMIT_MS = 600_000;
const QUESTION_MS = 30_000;
const MAX_LOSSES = 2;

let freeSlots = MAX_SENDING;
/** @type {Set<() => void>} The senders of all batches that are waiting for a slot, in first-come order. */
const slotQueue = new Set();

/**
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function takeSlot(signal) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const leave = () => {
      slotQueue.delete(take);
      reject(signal.reason);
    };
    const take = () => {
      slotQueue.delete(take);
      signal.removeEventListener('abort', leave);
      freeSlots -= 1;
      resolve();
    };
    signal.addEventListener('abort', leave);
    if (freeSlots) take();
    else slotQueue.add(take);
  });
}

function releaseSlot() {
  freeSlots += 1;
  const [next] = slotQueue;
  next?.();
}

/** @param {unknown} error */
const messageOf = (error) => (error instanceof Error ? error.message : String(error));

export class UploadBatch {
  /** @type {{ files: FileUpload[], answer: (answer: TakenAnswer) => void } | undefined} */
  question;
  /** Why the batch as a whole has stopped. */
  failure = '';
  #stop = new AbortController();
  #retrier = new Retrier(this.#stop.signal);
  #commitDelay = FIRST_COMMIT_MS;

  /**
   * @param {Chosen} chosen
   * @param {Destination} destination
   */
  constructor({ files, emptyFolders }, destination) {
    this.files = files.map(({ file, path }) => new FileUpload(file, path, destination));
    this.missingFolders = emptyFolders;
    this.destination = destination;
    // A phone may call all its pictures image.jpg, and they must not replace each other.
    this.keepBoth = destination.keepBoth || new Set(files.map(({ path }) => path.normalize())).size < files.length;
  }

  get disconnected() {
    return this.#retrier.waiting > 0;
  }

  get cancelled() {
    return this.#stop.signal.aborted && !this.failure;
  }

  /** @param {FileState[]} states */
  filesThatAre(...states) {
    return this.files.filter(({ state }) => states.includes(state));
  }

  /** Uploads the files that are not stored yet. It can be called again after a failure or a cancel. */
  async run() {
    this.#stop = new AbortController();
    this.#retrier = new Retrier(this.#stop.signal);
    this.failure = '';
    for (const file of this.filesThatAre('failed', 'cancelled')) file.queue();
    try {
      if (this.destination.create) await this.#createFolder();
      while (this.filesThatAre('waiting').length || this.missingFolders.length) {
        await this.#sendAndCommit(this.filesThatAre('waiting').slice(0, MAX_COMMIT_FILES));
      }
    } catch (error) {
      this.#fail(error);
    }
    for (const file of this.filesThatAre('waiting', 'sending', 'staged')) {
      if (this.failure) file.fail(this.failure);
      else file.cancel();
    }
  }

  cancel() {
    this.#stop.abort();
    this.question?.answer('keep_both');
  }

  /** Commits the files that are already staged, with a `keepalive` request that outlives the page. */
  commitBeforeClosing() {
    const ids = this.filesThatAre('staged').map(({ id }) => id);
    if (!ids.length || this.cancelled) return;
    const body = JSON.stringify({ into: this.destination.into, ids, taken: 'keep_both' });
    const headers = { 'content-type': 'application/json' };
    fetch('api/v1/uploads', { method: 'POST', headers, body, keepalive: true }).catch(() => {});
  }

  /** Creates the destination folder. If a file already has that name, the folder gets a numbered name. */
  async #createFolder() {
    const { destination } = this;
    const wanted = destination.into;
    for (let number = 2; ; number += 1) {
      try {
        await this.#retrier.send('mkdir', { references: [destination.into], parents: true });
        return;
      } catch (error) {
        const [found] = await get('browse', { reference: destination.into, limit: 0 }).catch(() => []);
        if (found?.kind !== 'file') throw error;
      }
      destination.into = `${wanted} (${number})`;
      destination.title = destination.into;
    }
  }

  /** @param {unknown} error */
  #fail(error) {
    if (!this.#stop.signal.aborted) this.failure = messageOf(error);
    this.#stop.abort();
  }

  /** @param {FileUpload[]} files */
  async #sendAndCommit(files) {
    const queue = files.values();
    const sent = new AbortController();
    const senders = Array.from({ length: MAX_SENDING }, () => this.#sendEach(queue));
    // A sender rejects only if the batch has stopped.
    Promise.allSettled(senders).then(() => sent.abort());
    for (;;) {
      await pause(this.#commitDelay, sent.signal);
      if (sent.signal.aborted) break;
      this.#commitDelay = Math.min(4 * this.#commitDelay, MAX_COMMIT_MS);
      await this.#commitStaged().catch((error) => this.#fail(error));
    }
    await this.#commitStaged();
  }

  /** @param {Iterable<FileUpload>} queue shared by the senders */
  async #sendEach(queue) {
    const { signal } = this.#stop;
    for (const file of queue) {
      await takeSlot(signal);
      try {
        await file.stage(this.#retrier);
      } catch (error) {
        if (!signal.aborted) file.fail(messageOf(error));
        await this.#followFolder();
        if (file.state === 'failed' && file.isOutdated) file.queue();
      }
      releaseSlot();
    }
  }

  /** Follows the folder if it has been renamed or moved. Its old path would be created again, or be refused. */
  async #followFolder() {
    const { destination } = this;
    const into = destination.into && await followMove(destination.into).catch(() => null);
    if (into) Object.assign(destination, { into, title: into.split('/').at(-1) });
  }

  async #commitStaged() {
    this.#stop.signal.throwIfAborted();
    const taken = await this.#commit(this.filesThatAre('staged'), this.keepBoth ? 'keep_both' : 'ask');
    if (taken.length) await this.#commit(taken, await this.#ask(taken));
  }

  /**
   * Commits `files` as one version, and returns the files whose paths already exist with different content.
   * @param {FileUpload[]} files
   * @param {TakenAnswer | 'ask'} taken
   */
  async #commit(files, taken) {
    const ids = files.map(({ id }) => id);
    const folders = this.missingFolders.slice(0, MAX_COMMIT_FILES);
    if (!ids.length && !folders.length) return [];
    await this.#followFolder();
    /** @type {CommitLine[]} */
    const lines = await this.#retrier.send('uploads', { into: this.destination.into, ids, folders, taken });
    this.missingFolders = this.missingFolders.slice(folders.length);
    const linesById = new Map(lines.map((line) => [line.id, line]));
    for (const file of files) {
      const line = linesById.get(file.id);
      if (!line || line.outcome === 'unknown') {
        file.losses += 1;
        if (file.losses <= MAX_LOSSES) file.queue();
        else file.fail(this.#retrier.lastFailure || 'The machine lost the upload again. Does it keep restarting?');
      } else if (line.outcome === 'added' || line.outcome === 'unchanged') {
        file.succeed(line);
      } else if (line.outcome === 'failed' || taken !== 'ask') {
        file.fail(line.message ?? 'The file was not added.');
      }
    }
    return files.filter(({ state }) => state === 'staged');
  }

  /**
   * @param {FileUpload[]} files
   * @returns {Promise<TakenAnswer>}
   */
  #ask(files) {
    this.#stop.signal.throwIfAborted();
    return new Promise((resolve) => {
      /** @param {TakenAnswer} choice */
      const answer = (choice) => {
        clearTimeout(timer);
        this.question = undefined;
        resolve(choice);
      };
      const timer = setTimeout(() => answer('keep_both'), QUESTION_MS);
      this.question = { files, answer };
    });
  }
}
