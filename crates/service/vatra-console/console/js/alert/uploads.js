// The queue of files to attach. Uploads run one at a time, and continue when the user opens another view.

import { messageOf, request, sendFile } from '../lib/api.js';
import { formatBytes, t } from '../lib/i18n.js';
import { toast } from '../lib/toast.js';

/** The node's limits for one file, and for the files of one member on one alert. */
export const FILE_BYTES_MAX = 16 * 1024 ** 2;
export const FILES_MAX = 32;

/**
 * The files of each new alert that is being drafted, by the name of its draft.
 * @type {Map<string, File[]>}
 */
const drafted = new Map();
/** @type {Set<Upload>} */
const uploads = new Set();
/** @type {Set<() => void>} */
export const uploadListeners = new Set();
let queue = Promise.resolve();

const changed = () => {
  for (const listener of uploadListeners) {
    listener();
  }
};

/** @param {string} id */
export const uploadsOf = id => [...uploads].filter(item => item.alert === id);

/**
 * Returns the files of a draft, as a list that the caller may change.
 * @param {Draft} draft
 */
export function draftFiles({ name }) {
  const files = drafted.get(name) ?? [];
  drafted.set(name, files);
  return files;
}

export const hasUnsentFiles = () =>
  [...drafted.values()].some(files => files.length > 0) ||
  [...uploads].some(item => !item.error);

/** @param {Upload} item */
export function dismissUpload(item) {
  uploads.delete(item);
  changed();
}

/**
 * Returns the reason why the node would reject a file, or null.
 * @param {Pick<File, 'name' | 'size'>} file
 */
export function fileProblem({ name, size }) {
  if (size === 0) return t('files.empty', { name });
  if (size <= FILE_BYTES_MAX) return null;

  return t('files.tooLarge', {
    name,
    size: formatBytes(size),
    limit: formatBytes(FILE_BYTES_MAX),
  });
}

/**
 * Returns the SHA-256 hash of `content` in hexadecimal. Browsers offer no hashing outside a secure context.
 * @param {ArrayBuffer} content
 */
async function hashOf(content) {
  if (!crypto.subtle) return undefined;
  const hash = new Uint8Array(await crypto.subtle.digest('SHA-256', content));
  return Array.from(hash, byte => byte.toString(16).padStart(2, '0')).join('');
}

/**
 * Throws if the alert has this content under another name. It lists a content once, so the upload would rename that file.
 * @param {Upload} item
 * @param {string | undefined} sha256
 */
async function checkDistinct({ alert: id, file }, sha256) {
  const { data } = await request('GET', '/alerts/{id}/attachments', { id });
  const twin = data.items.find(
    it => it.sha256 === sha256 && it.uploaded_by && it.name !== file.name,
  );
  if (twin) throw new Error(t('files.identical', { name: twin.name }));
}

/** @param {Upload} item */
async function send(item) {
  const { name, type } = item.file;
  try {
    const content = await item.file.arrayBuffer();
    const sha256 = await hashOf(content);
    await checkDistinct(item, sha256);

    if (!uploads.has(item)) return;

    await sendFile(
      item.alert,
      { name, sha256 },
      new Blob([content], { type }),
      sentBytes => {
        item.sentBytes = sentBytes;
        changed();
      },
    );

    uploads.delete(item);
  } catch (error) {
    item.error = messageOf(error);
    if (uploads.has(item)) {
      toast(t('files.failed', { name, reason: item.error }));
    }
  }

  changed();
}

/**
 * Queues files for the alert `id`.
 * @param {string} id
 * @param {File[]} files
 */
export function upload(id, files) {
  for (const file of files) {
    const item = { alert: id, file, sentBytes: 0, error: null };
    uploads.add(item);
    queue = queue.then(() => send(item));
  }

  changed();
}
