// JSDoc types for the parts of the daemon's responses that the page reads (docs/reference/json.md). Browsers never load
// this file.

/**
 * @typedef {object} Version A line of `history`. If a path was requested, `cid`, `kind` and `size` describe that path.
 * @property {string} name
 * @property {string} publisher
 * @property {string} [device]
 * @property {number} version
 * @property {string} cid
 * @property {string} kind
 * @property {number} size
 * @property {string} time
 * @property {boolean} [removed]
 * @property {boolean} [current]
 * @property {ChangeKind} [change]
 * @property {string} [path]
 * @property {string} [moved_to]
 * @property {Record<ChangeKind, number>} [changes]
 */

/** @typedef {Pick<Version, 'name' | 'publisher' | 'version'>} VersionId */
/** @typedef {VersionId & { cid: string, kind: string, updated: string, others?: object[] }} CatalogueLine */
/** @typedef {'added' | 'changed' | 'removed' | 'moved'} ChangeKind */
/** @typedef {{ change: ChangeKind, path: string, from: string | null }} Change */

/** @typedef {{ source: string, versions: Version[], heads: Version[], changeable: boolean }} EntryFacts */
/** @typedef {Version & EntryFacts & { reference: string }} FoundEntry The result of `findEntry`. */

/**
 * @typedef {object} Item A response to `browse`.
 * @property {string} kind
 * @property {string} cid
 * @property {number} size
 * @property {string | null} [modified]
 * @property {string | null} refusal
 */

/**
 * @typedef {object} FolderState
 * @property {string} name
 * @property {string} state
 * @property {string} summary
 * @property {string | null} [last_save]
 * @property {number} [conflicts]
 */

/**
 * @typedef {object} FolderDetails
 * @property {string} path
 * @property {boolean} two_way
 * @property {number} conflicts
 * @property {number} pending
 * @property {{ path: string, reason: string }[]} skipped
 * @property {{ path: string, reason: string }[]} [differing]
 * @property {boolean} [local_only]
 * @property {string} [confirm]
 * @property {string} [unwatched]
 * @property {string[]} [warnings]
 */

/** @typedef {FolderState & FolderDetails} LocalFolder */
/** @typedef {{ peer_id: string, label?: string }} Peer */

/**
 * @typedef {object} Machine
 * @property {string} peer_id
 * @property {string} [label]
 * @property {boolean} this
 * @property {string} state
 * @property {boolean} connected
 * @property {string} last_seen
 * @property {FolderState[]} folders
 */

/** @typedef {{ files: number, bytes: number, failed: string[], time: string }} Drill */
/** @typedef {{ receiver: string, waiting: number, error: string | null }} Receiver */

/**
 * @typedef {object} Status
 * @property {boolean} private
 * @property {Machine[]} machines
 * @property {LocalFolder[]} [folders]
 * @property {{ message: string, label: string }[]} [alerts]
 * @property {{ message: string }[]} [notices]
 * @property {{ what: string, loss: string }[]} [unreadable_records]
 * @property {Receiver[]} [receivers]
 * @property {Drill} [drill]
 * @property {string} peer_id
 * @property {import('./backups.js').Backup[]} backups
 */

export {};
