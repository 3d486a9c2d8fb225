// Builds the texts that describe an upload's progress and which of its files are safe.
import { copiesText, formatSize, plural, warningsText } from './node.js';

/** @import { UploadBatch } from './upload-batch.js' */
/** @import { FileUpload } from './upload-file.js' */
/** @typedef {{ text: string, style: string }} Verdict `style` is a CSS class. */

/** @param {string} path */
const baseName = (path) => path.slice(path.lastIndexOf('/') + 1).normalize();

/**
 * Returns whether a batch is one file for the open folder, in which case the file's name is enough to describe it.
 * @param {UploadBatch} batch
 */
export const isSingleFile = ({ files, destination }) => files.length === 1 && !destination.create;

/** @param {FileUpload} file */
const isRenamed = ({ path, result }) => result !== undefined && baseName(result.stored_as) !== baseName(path);

/**
 * @param {FileUpload} file
 * @returns {Verdict}
 */
export function fileVerdict(file) {
  const { result, state } = file;
  if (state === 'failed') return { text: file.failure, style: 'bad' };
  if (!result) return { text: state === 'staged' ? 'sent' : state, style: 'muted' };
  const renamed = isRenamed(file) ? ` as ${baseName(result.stored_as)}` : '';
  const place = result.outcome === 'unchanged' ? `Already there${renamed}. ` : renamed && `Added${renamed}. `;
  const [copies, style] = copiesText(result.replicas);
  return { text: place + copies, style };
}

/**
 * @param {UploadBatch} batch
 * @returns {Verdict}
 */
export function batchVerdict(batch) {
  const { files, destination, failure, cancelled } = batch;
  if (isSingleFile(batch)) return fileVerdict(files[0]);
  const place = destination.title ? ` in ${destination.title}` : '';
  const stored = batch.filesThatAre('stored');
  const failed = batch.filesThatAre('failed').length;
  const safe = stored.filter(({ result }) => result && copiesText(result.replicas)[1] === 'good').length;
  const added = stored.filter(({ result }) => result?.outcome === 'added');
  const counts = {
    'with too few copies': stored.length - safe,
    'already there': stored.length - added.length,
    'under a numbered name': added.filter(isRenamed).length,
    'not added': failed,
    cancelled: batch.filesThatAre('cancelled').length,
  };
  const notes = Object.entries(counts).filter(([, count]) => count)
    .map(([note, count]) => `${count.toLocaleString()} ${note}`);
  const state = safe || !stored.length ? 'safe' : 'stored';
  const lead = `${(safe || stored.length).toLocaleString()} of ${plural(files.length, 'file')} ${state}`;
  const text = files.length ? [lead + place, ...notes].join('; ') : `Empty folders${place}`;
  if (failed || failure) return { text, style: 'bad' };
  if (safe < stored.length) return { text, style: 'warning' };
  return { text, style: cancelled || safe < files.length ? 'muted' : 'good' };
}

/** @param {UploadBatch} batch */
export function progressOf(batch) {
  const files = batch.filesThatAre('waiting', 'sending', 'staged', 'stored');
  const total = files.reduce((sum, { size }) => sum + size, 0);
  const sent = files.reduce((sum, { sentBytes }) => sum + sentBytes, 0);
  const parts = [`${formatSize(sent)} of ${formatSize(total)} sent`];
  if (batch.disconnected) parts.push('waiting for the connection');
  else if (sent === total) parts.push('creating copies');
  return { text: parts.join('; '), share: total ? sent / total : 0 };
}

/**
 * Returns the first reason for a failure, or else the daemon's warnings.
 * @param {UploadBatch} batch
 */
export function closingRemark(batch) {
  const [failed] = batch.filesThatAre('failed');
  if (failed && isSingleFile(batch)) return '';
  if (batch.failure) return batch.failure;
  if (failed) return `${failed.path}: ${failed.failure}`;
  // The files of a batch get nearly the same warnings, so only the first file's warnings are shown.
  return batch.files.map(({ result }) => warningsText(result ? [result] : [])).find(Boolean) ?? '';
}

/** @param {FileUpload[]} files */
export function questionText([first, ...others]) {
  if (!others.length) return `${first.path} already exists with different content. Replace it?`;
  return `${first.path} and ${plural(others.length, 'other file')} already exist with different content. Replace them?`;
}
