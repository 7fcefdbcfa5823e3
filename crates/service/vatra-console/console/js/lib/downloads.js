// Saves files to the user's disk. Their content is never displayed, because it may come from an attacker.

import { h } from './dom.js';
import { fetchFile, messageOf } from './api.js';
import { toast } from './toast.js';

/** The browser needs the URL of a file until the download has started. */
const DOWNLOAD_MS = 60000;

/**
 * @param {string} name
 * @param {BlobPart} content
 */
export function saveFile(name, content) {
  const href = URL.createObjectURL(
    new Blob([content], { type: 'application/octet-stream' }),
  );
  h('a', { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

/**
 * Fetches a file from the node and saves it. A plain link would need the token in its URL.
 * @param {string} url
 * @param {string} name
 */
export async function download(url, name) {
  try {
    saveFile(name, await fetchFile(url));
  } catch (error) {
    toast(messageOf(error));
  }
}
